# docs/guide/kubernetes.md explains the chart.

# At least 3. Change it only with `helm upgrade`, which moves the data away before it stops pods.
# Five tolerate two failures, and seven three. To add pods for capacity instead, run `z4t shard voters 3` first.
replicas: 3

image:
  # To use your own registry, push the image of `make packages` there, and name it here.
  repository: z4
  # Default: the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The Secret whose key z4.secret has the cluster secret. Default: the name of the release.
secretName: ""

storage:
  size: 20Gi
  className: ""

resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 2Gi }

# More settings for every host, such as `Z4_CACHE_BYTES: 256MiB`.
settings: {}

backup:
  # Either s3://BUCKET/PREFIX, or the name of a volume claim that all pods can mount.
  to: ""
  claim: ""
  schedule: "@hourly"
  keep: 24
  # A Secret with AWS_ACCESS_KEY_ID and so on. Not needed if the service account has the rights.
  credentialsSecret: ""
  # A Secret whose key backup.key encrypts the backups.
  keySecret: ""

# A new cluster refuses clients until `z4t restore` has filled it. It has no effect on one that exists, so set it
# after the first installation, and leave it on.
awaitRestore: false

# Single sign-on: see docs/guide/single-sign-on.md. The claims are chosen in `settings`.
oidc:
  issuer: ""
  clientId: ""
  # A Secret with the key client-secret.
  clientSecret: ""
  # With this, service accounts can log in. The pods then get a token, with which they ask for Kubernetes' keys.
  kubernetesIssuer: ""

monitoring:
  # A Secret with the keys token and ca.pem. If set, there are a ServiceMonitor and alert rules.
  secretName: ""
  # The rules cover all z4 clusters that Prometheus sees, so one release should have them.
  alerts: true
  # The labels by which your Prometheus selects them.
  labels: {}

# Both lists have the form of `from` in a NetworkPolicy.
networkPolicy:
  enabled: true
  # Who may reach the ports for gRPC, HTTP and MySQL. Include Prometheus and KEDA. Default: everybody, with a login.
  clients: []
  # Who may reach the peer port besides the pods of this release, such as a standby.
  peers: []

# DoNotSchedule or ScheduleAnyway. The first needs the label of that topology on all nodes.
spread:
  topology.kubernetes.io/zone: ScheduleAnyway
  kubernetes.io/hostname: DoNotSchedule

clusterDomain: cluster.local
serviceAccountName: ""
priorityClassName: ""
nodeSelector: {}
tolerations: []
podAnnotations: {}
