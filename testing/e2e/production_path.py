"""`production_path.py PROGRAMS [OLD_PROGRAMS]` follows docs/operations/production from top to bottom.

Each machine of those pages is a Docker container with Debian, systemd and sshd, so their `sh` blocks run verbatim. A
block's first line names its machines, as in `# On z4-1 and z4-2:`. Each machine keeps one shell for all pages, as a
reader would. Every command must succeed. The functions in CHECKS then look at what a page has promised, and an
application pushes tasks during each rolling restart.

PROGRAMS is a folder with z4 and z4t. The cluster is deployed with OLD_PROGRAMS and upgraded to PROGRAMS, so
OLD_PROGRAMS must already have all commands that the pages use. Without it, the upgrade installs the same build again.

It needs root, Docker, and mmdebstrap and minio on the PATH. It pulls no image: the first run builds one from Debian's
packages, which later runs reuse.

# Not here
- Downloading Prometheus. The image has it, so that the containers need no network but their own.
"""

import hashlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
GUIDE = ROOT / "docs/operations/production"
HOSTS = ["z4-1", "z4-2", "z4-3"]
MACHINES = [*HOSTS, "admin", "app", "drill"]
#: The longest block waits three minutes for an alert.
BLOCK_SECONDS = 360

PACKAGES = "systemd,systemd-sysv,dbus,sudo,openssh-server,openssh-client,curl,ca-certificates,prometheus"
#: Gives all machines the same account and SSH key. Prometheus stays off until a page starts it.
IMAGE_SETUP = """
useradd --create-home --shell /bin/bash ann
echo 'ann ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/ann
su ann -c 'ssh-keygen -q -t ed25519 -N "" -f ~/.ssh/id_ed25519 && cp ~/.ssh/id_ed25519.pub ~/.ssh/authorized_keys'
printf 'StrictHostKeyChecking no\\nLogLevel ERROR\\n' > /etc/ssh/ssh_config.d/test.conf
systemctl disable prometheus
systemctl mask getty.target systemd-binfmt.service
"""
#: systemd needs a cgroup tree that it can write. A privileged container would have one, but could also change the
#: kernel's settings and devices.
BOOT = "umount -R /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup && exec /sbin/init"
BOOT_OPTIONS = [
    "--cap-add=SYS_ADMIN",
    "--security-opt=apparmor=unconfined",
    "--cgroupns=private",
    "--tmpfs=/run",
    "--tmpfs=/run/lock",
    "--env=container=docker",
]


def run(*command, stdin=""):
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise RuntimeError(f"{' '.join(map(str, command))} failed:\n{result.stdout}{result.stderr}")
    return result.stdout.strip()


def build_image(scratch):
    """Returns the name of the machines' image, which changes with its recipe."""
    image = "z4-production-path:" + hashlib.sha256((PACKAGES + IMAGE_SETUP).encode()).hexdigest()[:12]
    if not run("docker", "images", "--quiet", image):
        print(f"building {image}", flush=True)
        setup, archive = scratch / "setup.sh", scratch / "debian.tar"
        setup.write_text(IMAGE_SETUP)
        hook = f'--customize-hook=chroot "$1" sh -e < {setup}'
        run("mmdebstrap", "--variant=apt", f"--include={PACKAGES}", hook, "bookworm", archive)
        run("docker", "import", archive, image)
    return image


def build_package(programs, revision, folder):
    """Returns the path of a Debian package. apt takes a higher revision for an upgrade."""
    settings = ["ANY_GLIBC=1", "FAST_COMPRESSION=1", f"DEB_REVISION={revision}"]
    run("env", *settings, ROOT / "deploy/package.sh", programs, folder, "deb")
    return next(folder.glob("z4_*.deb"))


class Machine:
    """A container, and the reader's shell in it."""

    def __init__(self, name, network, image, cleanup):
        self.name = name
        self.container = f"{network}-{name}"
        names = [f"--name={self.container}", f"--hostname={name}", f"--network-alias={name}.internal"]
        run("docker", "create", *names, f"--network={network}", *BOOT_OPTIONS, image, "sh", "-c", BOOT)
        cleanup.callback(run, "docker", "rm", "--force", self.container)
        run("docker", "start", self.container)

        self.as_root("timeout 60 sh -c 'until systemctl is-active multi-user.target; do sleep 0.2; done'")
        self.shell = self.start("bash", "-e", "-o", "pipefail")

    def start(self, *command):
        """Starts a command as the reader. It ends with the container at the latest."""
        docker = ["docker", "exec", "--interactive", "--user=ann", "--workdir=/home/ann", self.container]
        pipe = subprocess.PIPE
        return subprocess.Popen([*docker, *command], stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True)

    def as_root(self, script):
        return run("docker", "exec", self.container, "sh", "-ec", script)

    def receive(self, file, path):
        self.as_root(f"install -d -o ann {Path(path).parent}")
        run("docker", "cp", "--follow-link", file, f"{self.container}:{path}")

    def type(self, block):
        """Runs commands in the reader's shell, and returns what they have printed."""
        done = "== the block has ended"
        # ssh would swallow the rest of the script if it could read it.
        self.shell.stdin.write(f"{{\n{block}\n}} < /dev/null\necho; echo '{done}'\n")
        self.shell.stdin.flush()

        # The pages wait in loops that have no limit.
        watchdog = threading.Timer(BLOCK_SECONDS, self.shell.kill)
        watchdog.start()
        lines = []
        try:
            for line in self.shell.stdout:
                if line.strip() == done:
                    return "".join(lines)
                lines.append(line)
                if line.strip():
                    print(f"    {self.name}| {line.rstrip()}", flush=True)
        finally:
            watchdog.cancel()
        raise RuntimeError(f"a command on {self.name} failed, or took over {BLOCK_SECONDS} s")


def start_s3(machine):
    """Starts MinIO with the bucket and the example credentials of backups.md."""
    machine.receive(shutil.which("minio"), "/home/ann/minio")
    machine.as_root(
        "mkdir -p /srv/s3/acme-backups\n"
        "systemd-run --unit minio -E HOME=/root -E MINIO_BROWSER=off -E MINIO_UPDATE=off"
        " -E MINIO_ROOT_USER=example-key-id -E MINIO_ROOT_PASSWORD=example-secret-key /home/ann/minio server /srv/s3\n"
        "timeout 60 sh -c 'until curl -sf localhost:9000/minio/health/cluster; do sleep 0.2; done'"
    )


@contextmanager
def application_keeps_working(app):
    """Pushes one task after the other meanwhile, and fails unless the worker has finished each."""
    loop = """export "$(cat shop.env)"
        until rm stop 2> /dev/null; do z4t task push mail/out hello --wait; echo pushed; sleep 0.1; done"""
    producer = app.start("bash", "-ec", loop)
    yield
    app.as_root("touch /home/ann/stop")
    output = producer.communicate(timeout=60)[0]
    assert producer.returncode == 0 and "pushed" in output, f"a push failed during the rolling restart:\n{output}"
    print(f"    {output.count('pushed')} tasks were pushed and finished meanwhile", flush=True)


def check_deploy(machines, _output):
    admin = machines["admin"]
    status = admin.type("curl -s -o /dev/null -w '%{http_code}' --cacert z4-ca.pem https://z4-2.internal:2112/metrics")
    assert status.strip() == "401", "the metrics need no login"


def check_users(_machines, output):
    assert "PERMISSION_DENIED" in output and "rejected, as expected" in output, "shop may push to any queue"


def check_monitoring(_machines, output):
    assert "z4_cluster_failures_tolerated 1" in output, "the cluster tolerates no failure"


def check_upgrade(machines, _output):
    for host in HOSTS:
        # A host that was not restarted would still run the file that the package has replaced.
        machines[host].type(
            "dpkg-query --show z4 | grep -- '-2$'\n"
            'sudo -u z4 test "/proc/$(systemctl show --value --property MainPID z4)/exe" -ef /usr/bin/z4'
        )


CHECKS = {
    "deploy.md": check_deploy,
    "users.md": check_users,
    "monitoring.md": check_monitoring,
    "upgrade.md": check_upgrade,
}


def pages():
    """Returns the pages in the order in which a reader follows their last links."""
    found = [GUIDE / "README.md"]
    while link := re.search(r"^Next: \[.*\]\((.*)\)", found[-1].read_text(), re.M):
        found.append(GUIDE / link[1])
    assert set(found) == set(GUIDE.glob("*.md")), "a page is not on the path"
    return found


def blocks(page):
    """Yields the line, the machines and the text of each block of commands."""
    text = page.read_text()
    for block in re.finditer(r"^```sh\n(.*?)^```$", text, re.M | re.S):
        line = text.count("\n", 0, block.start()) + 1
        place = re.match(r"# On (.*):\n", block[1])
        assert place, f"{page.name}:{line} does not say on which machine it runs"
        yield line, re.split(", | and ", place[1]), block[1]


def follow(page, machines):
    output = ""
    for line, names, block in blocks(page):
        print(f"{page.name}:{line} on {', '.join(names)}", flush=True)
        with ExitStack() as load:
            if "--reserve" in block:
                load.enter_context(application_keeps_working(machines["app"]))
            output += "".join(machines[name].type(block) for name in names)
    if check := CHECKS.get(page.name):
        check(machines, output)


def set_up(programs, old_programs, cleanup):
    """Returns the machines, with what the first page tells a reader to have."""
    scratch = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
    image = build_image(scratch)
    network = f"z4-production-{os.getpid()}"
    run("docker", "network", "create", "--internal", network)
    cleanup.callback(run, "docker", "network", "rm", network)

    machines = {name: Machine(name, network, image, cleanup) for name in [*MACHINES, "s3"]}
    start_s3(machines["s3"])

    admin = machines["admin"]
    old, new = build_package(old_programs, 1, scratch / "old"), build_package(programs, 2, scratch / "new")
    admin.receive(old, f"/home/ann/{old.name}")
    admin.receive(new, f"/home/ann/new/{new.name}")
    return machines


def main():
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    # Without this, a timeout would leave the containers running.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    os.umask(0o022)
    began = time.monotonic()
    with ExitStack() as cleanup:
        machines = set_up(Path(sys.argv[1]).resolve(), Path(sys.argv[-1]).resolve(), cleanup)
        try:
            for page in pages():
                follow(page, machines)
        except (AssertionError, RuntimeError):
            for name, machine in machines.items():
                print(f"== the log of {name}\n{machine.as_root('journalctl --unit z4 --unit mailer --lines 10')}")
            raise
    count = sum(len(list(blocks(page))) for page in pages())
    print(f"followed {len(pages())} pages with {count} blocks in {time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    main()
