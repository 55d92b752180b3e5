"""Where the addresses and the login come from. No server is needed."""

import traceback
from pathlib import Path

import pytest

from z4 import Client, DistributedDict, FixRequest
from z4._target import Target, resolve

OLD, NEW = "ab" * 32, "01" * 32


def test_a_connection_string_has_addresses_a_token_and_hashes() -> None:
    target = resolve([f" z4://z4token_x@a,[::1],b:7/?ca={OLD.upper()},{NEW}\n"])
    assert target == Target(("a:6355", "[::1]:6355", "b:7"), "z4token_x", (OLD, NEW))
    assert "z4token" not in repr(target)
    assert not resolve(["z4://a"]).is_secured


def test_code_counts_before_variables_and_they_count_before_z4_url(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("Z4_TARGET", "ignored")
    monkeypatch.setenv("Z4_URL", f"z4://of_url@a?ca={OLD}")
    assert resolve([]) == Target(("a:6355",), "of_url", (OLD,))
    assert resolve(["b"]) == Target(("b:6355",)), "nothing of Z4_URL goes to another address"
    assert DistributedDict(port=7)._cluster.metadata == ()

    monkeypatch.setenv("Z4_TOKEN", "of_variable")
    monkeypatch.setenv("Z4_CA_FILE", "/ca.pem")
    assert resolve([]) == Target(("a:6355",), "of_variable", ca_file="/ca.pem")
    assert resolve(["b"]) == Target(("b:6355",), "of_variable", ca_file="/ca.pem")

    in_code = f"z4://of_code@b?ca={NEW}"
    assert resolve([in_code]) == Target(("b:6355",), "of_code", (NEW,))
    assert resolve([in_code], "of_file\n", Path("/other.pem")) == Target(("b:6355",), "of_file", ca_file="/other.pem")


@pytest.mark.parametrize(
    "wrong",
    [
        "z4://z4token_x",
        "z4:/z4token_x@a",
        "https://z4token_x@a",
        "z4://z4token_x@",
        "z4://z4token_x@a?ca=abc",
        "z4://a?token=z4token_x",
        "z4://z4token_x y@a",
        ["z4://z4token_x@a", "b"],
        [b"z4://z4token_x@a"],
    ],
)
def test_a_wrong_string_is_refused_without_showing_the_token(wrong: str) -> None:
    for make in (Client, DistributedDict):
        with pytest.raises(FixRequest) as refused:
            make(wrong)
        assert "z4token_x" not in "".join(traceback.format_exception(refused.type, refused.value, None))


def test_a_wrong_file_is_noticed_at_once(tmp_path: Path) -> None:
    file = tmp_path / "ca.pem"
    with pytest.raises(FixRequest, match="cannot read"):
        Client("a", ca_file=file)
    file.write_text("something else")
    with pytest.raises(FixRequest, match="is not a CA"):
        Client("a", ca_file=file)
    with pytest.raises(FixRequest, match="must be a certificate and its"):
        Client("a", cert_file=file, key_file=file)
    with pytest.raises(FixRequest, match="needs both"):
        Client("a", cert_file=file)
