"""The command that sets the public address, and `go get` from that address. These are quick, and need no network."""

import pytest

PROGRAM = """package main

import (
	"fmt"

	"MODULE"
	"MODULE/z4test"
)

func main() { fmt.Println(z4.StateDue, z4test.Done) }
"""


def test_go_get_works_through_a_file_proxy(copy, tmp_path):
    # As a public proxy does, let Go make the module from the tag. Its download cache has the layout of a proxy.
    copy.run("git", "tag", "--no-sign", f"clients/go/v{copy.version}")
    settings = {"GOSUMDB": "off", "GONOPROXY": "none", "GOFLAGS": "-modcacherw"}
    redirect = {
        "GIT_ALLOW_PROTOCOL": "file",
        "GIT_CONFIG_COUNT": "1",
        "GIT_CONFIG_KEY_0": f"url.file://{copy.folder}.insteadOf",
        "GIT_CONFIG_VALUE_0": copy.repository,
    }
    download = ["go", "mod", "download", f"{copy.module}@v{copy.version}"]
    copy.run(*download, cwd=tmp_path, GOPROXY="direct", GOMODCACHE=f"{tmp_path}/proxy", **settings, **redirect)

    shop = tmp_path / "shop"
    shop.mkdir()
    (shop / "main.go").write_text(PROGRAM.replace("MODULE", copy.module))
    settings.update(GOPROXY=f"file://{tmp_path}/proxy/cache/download", GOMODCACHE=f"{tmp_path}/modules")
    copy.run("go", "mod", "init", "shop", cwd=shop)
    copy.run("go", "get", copy.module, cwd=shop, **settings)
    assert copy.run("go", "run", ".", cwd=shop, **settings) == "due done\n"

    # pkg.go.dev shows no documentation for a module without a licence.
    assert (tmp_path / "modules" / f"{copy.module}@v{copy.version}" / "LICENSE-MIT").is_file()


def test_the_address_can_be_set_again_and_changed(copy):
    assert "Changed 0 files" in copy.set_address()

    copy.set_address("https://z4.example/z4.git", "z4.example:5000/z4", "https://z4.example/report")
    old = ["-e", copy.repository.removeprefix("https://"), "-e", copy.image, "-e", copy.contact]
    assert copy.run("git", "grep", "--files-with-matches", *old) == "testing/e2e/publishing/conftest.py\n"
    assert copy.run("gofmt", "-l", "clients", "testing/e2e/shop") == ""

    copy.set_address()
    assert copy.changes() == ""


@pytest.mark.parametrize(
    "wrong",
    [
        {"repository": "git@z4.example:shop/z4"},
        {"repository": "https://z4.example"},
        {"repository": "https://z4.example:8443/z4"},
        {"repository": "https://z4.example/shop/../z4"},
        {"image": "z4"},
        {"image": "z4.example/z4:latest"},
        {"contact": "Ann"},
    ],
)
def test_a_wrong_address_changes_nothing(copy, wrong):
    with pytest.raises(AssertionError, match="is not like"):
        copy.set_address(**wrong)
    assert copy.changes() == ""


def test_the_copies_of_the_licences_are_current(copy):
    """Go leaves symbolic links out of a module, and Python's folder is copied before it is built."""
    for name in ["LICENSE-MIT", "LICENSE-APACHE"]:
        for folder in ["clients/go", "clients/python"]:
            assert (copy.folder / folder / name).read_text() == (copy.folder / name).read_text()
