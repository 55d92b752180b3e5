"""A real kube-apiserver issues the tokens of service accounts. It stores its objects in another z4."""

from __future__ import annotations

import socket
import subprocess
from pathlib import Path

import z4
from clusters import Cluster, installed, output, running
from servers import until


def test_a_service_account_logs_in(cluster: Cluster, tmp_path: Path) -> None:
    programs = installed("kubernetes")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    url = f"https://127.0.0.1:{port}"
    output(programs / "openssl", "genrsa", "-out", tmp_path / "accounts.key", 2048)
    (tmp_path / "tokens.csv").write_text("trial,admin,admin,system:masters\n")
    apiserver = [
        programs / "kube-apiserver",
        f"--etcd-servers=http://{cluster.hosts[0].address}",
        f"--secure-port={port}",
        "--bind-address=127.0.0.1",
        # It refuses to announce a loopback address. Nobody connects to this one.
        "--advertise-address=192.0.2.1",
        "--service-cluster-ip-range=10.0.0.0/24",
        "--cert-dir=.",
        "--token-auth-file=tokens.csv",
        # As in real clusters, only service accounts may read the keys.
        "--authorization-mode=RBAC",
        f"--service-account-issuer={url}",
        f"--service-account-jwks-uri={url}/openid/v1/jwks",
        "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key",
    ]
    kubectl = [programs / "kubectl", f"--server={url}", "--token=trial", "--insecure-skip-tls-verify"]
    kubectl.append(f"--cache-dir={tmp_path}")

    def succeeds(*arguments: str) -> bool:
        return subprocess.run([*kubectl, *arguments], capture_output=True, check=False).returncode == 0

    def token(account: str, *options: str) -> str:
        return output(*kubectl, "create", "token", account, *options)

    with running(*apiserver, cwd=tmp_path) as process:
        until(
            lambda: succeeds("get", "--raw=/readyz") and succeeds("get", "namespace", "default"), "the apiserver", 180
        )
        for account in ("z4", "shop", "stranger"):
            output(*kubectl, "create", "serviceaccount", account)

        # This is what a kubelet would mount into the pods.
        (tmp_path / "ca.crt").symlink_to("apiserver.crt")
        (tmp_path / "token").write_text(token("z4"))
        file = tmp_path / "shop.token"
        file.write_text(token("shop", "--audience=z4"))

        settings = {"Z4_OIDC_KUBERNETES_ISSUER": url, "Z4_OIDC_KUBERNETES_ACCOUNT_DIR": str(tmp_path)}
        with Cluster(tmp_path, secured=True, **settings) as secured:
            secured.z4t("user", "create", "k8s:default:shop", "--no-token", "--role", "producer", "--queues", "mail")
            secured.z4t("task", "push", "mail", "x", "--token-file", file)
            assert "PERMISSION_DENIED" in secured.attempt("task", "push", "bills", "x", "--token-file", file).stdout
            assert "another service" in secured.attempt("whoami", "--token", token("shop")).stdout
            assert "has no role" in secured.attempt("whoami", "--token", token("stranger", "--audience=z4")).stdout

            file.write_text(token("shop", "--audience=z4"))
            process.kill()
            with z4.Client(secured.url_without_login(), token_file=file) as client:
                client.push("mail", "while the apiserver is down")
