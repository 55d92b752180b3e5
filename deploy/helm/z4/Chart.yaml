apiVersion: v2
name: z4
description: A distributed database for tasks
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.27.0-0"
