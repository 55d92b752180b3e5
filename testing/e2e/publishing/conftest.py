"""A scratch copy of the repository in which deploy/set-address.py has set an example address."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]


class Copy:
    """A Git repository with the files of this checkout, except those that are ignored."""

    # Go can find a repository on GitHub without asking the host. Ordinary accounts can't have this name.
    repository = "https://github.com/example_owner/z4"
    module = "github.com/example_owner/z4/clients/go"
    image = "registry.example/shop/z4"
    contact = "security@z4.example"

    def __init__(self, folder):
        self.folder = folder
        self.version = re.search(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.M)[1]
        names = self.run("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", cwd=ROOT)
        for name in set(names.split("\0")):
            if (ROOT / name).is_file():
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / name, folder / name, follow_symlinks=False)
        self.run("git", "init", "--quiet")
        self.run("git", "add", "--all", "--force")

    def run(self, *command, cwd=".", **variables):
        """Returns the output of a command that must succeed."""
        done = subprocess.run(
            command, cwd=self.folder / cwd, env={**os.environ, **variables}, text=True, capture_output=True, check=False
        )
        assert done.returncode == 0, f"{command} has failed:\n{done.stdout}{done.stderr}"
        return done.stdout

    def set_address(self, repository=repository, image=image, contact=contact):
        flags = [f"--repository={repository}", f"--image={image}", f"--security-contact={contact}"]
        return self.run("deploy/set-address.py", *flags)

    def changes(self):
        return self.run("git", "status", "--short")


@pytest.fixture(scope="session")
def copy(tmp_path_factory):
    copy = Copy(tmp_path_factory.mktemp("z4"))
    copy.set_address()
    identity = ["-c", "user.name=test", "-c", "user.email=test@z4.example", "-c", "commit.gpgSign=false"]
    copy.run("git", *identity, "commit", "--quiet", "--all", "--message", "Set the address")
    return copy
