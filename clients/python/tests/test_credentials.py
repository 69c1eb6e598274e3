"""Endpoints, TLS, authentication and rotation of the Secret."""

import os
import socket
import sys
import time

import pytest
from conftest import fails, free_address, run
from quorate import Client, Reason


def issue(directory, name, *, is_ca=False):
    request = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name}".split()
    if not is_ca:
        request += ["-CA", directory / "ca.crt", "-CAkey", directory / "ca.key"]
        request += ["-addext", "subjectAltName=IP:127.0.0.1,DNS:members.test", "-addext", "basicConstraints=CA:FALSE"]
    cert, key = directory / f"{name}.crt", directory / f"{name}.key"
    run(*request, "-out", cert, "-keyout", key)
    return cert, key


@pytest.fixture
def secure(cluster, tmp_path):
    """A member that requires client certificates. `tmp_path` is its Secret."""
    ca, _ = issue(tmp_path, "ca", is_ca=True)
    cert, key = issue(tmp_path, "server")
    issue(tmp_path, "tls")
    (member,) = cluster(
        1, f"--cert-file={cert}", f"--key-file={key}", f"--trusted-ca-file={ca}", "--bcrypt-cost=4", scheme="https"
    )
    (tmp_path / "endpoints").write_bytes(f"\ufeff{member.url.removeprefix('https://')}/ ,\r\n".encode())
    return member


@pytest.mark.parametrize(
    "endpoint", ["ftp://127.0.0.1:1", "127.0.0.1:99999", "127.0.0.1:x", "http://", "127.0.0.1:1/v3"]
)
def test_malformed_endpoints(endpoint):
    with fails(Reason.CONFIGURATION, match=f"invalid endpoint '{endpoint}'"):
        Client(endpoint)


@pytest.mark.parametrize("text", ["", "\ufeff \r\n"])
def test_an_empty_ca_in_a_secret_is_an_error(tmp_path, text):
    (tmp_path / "ca.crt").write_bytes(text.encode())
    with fails(Reason.CONFIGURATION, match=r"/ca\.crt is empty"):
        Client(secret_dir=tmp_path)


def test_unreachable_endpoints(cluster, monkeypatch):
    with socket.socket() as refusing, socket.create_server(("127.0.0.1", 0)) as silent:
        refusing.bind(("127.0.0.1", 0))
        addresses = [f"127.0.0.1:{one.getsockname()[1]}" for one in (refusing, silent)]
        with fails(Reason.UNAVAILABLE, match=f"{addresses[0]}.*refused"):
            Client(addresses[0])
        monkeypatch.setenv("QUORATE_ENDPOINTS", ",".join([*addresses, cluster()[0].url]))
        with Client() as client:
            assert client.get("a") is None
            with monkeypatch.context() as forked, fails(Reason.CONFIGURATION, match="fork"):
                forked.setattr(os, "getpid", lambda: 0)
                client.get("a")


@pytest.mark.skipif(sys.platform != "linux", reason="needs a second loopback address")
def test_every_address_of_a_name_is_tried(secure, tmp_path, monkeypatch):
    port, resolve = int(secure.url.rsplit(":", 1)[1]), socket.getaddrinfo

    def headless(host, *args, **options):
        if host == "missing.test":
            raise socket.gaierror("no such host")
        return [found for ip in ("127.0.0.2", "127.0.0.1") for found in resolve(ip, *args, **options)]

    with socket.create_server(("127.0.0.2", port)):
        monkeypatch.setattr(socket, "getaddrinfo", headless)
        for _ in range(8):  # The first address is chosen at random.
            Client(f"missing.test:{port},members.test:{port}", secret_dir=tmp_path).close()
    with fails(Reason.UNAVAILABLE, match=r"(?is)no such host.*other\.test.*name"):
        Client(f"missing.test:{port},other.test:{port}", secret_dir=tmp_path)


def test_proxy_variables_are_ignored(cluster, connect, monkeypatch):
    (member,) = cluster()
    monkeypatch.setenv("http_proxy", f"http://{free_address()}")
    assert connect(member).get("a") is None


def test_a_server_name_implies_tls(cluster):
    with fails(Reason.UNAVAILABLE, match="check the scheme"):
        Client(cluster()[0].url.removeprefix("http://"), server_name="orders")


def test_bad_certificates_are_named(secure, tmp_path):
    untrusted, untrusted_key = issue(tmp_path, "untrusted", is_ca=True)
    for options, reason, cause in [
        ({"secret_dir": tmp_path / "missing"}, Reason.CONFIGURATION, "missing is not a directory"),
        ({"ca_file": untrusted_key}, Reason.CONFIGURATION, "no valid PEM"),
        ({"key_file": untrusted_key}, Reason.CONFIGURATION, "not a usable pair"),
        ({"username": "app"}, Reason.CONFIGURATION, "password"),
        ({"ca_file": untrusted}, Reason.UNAVAILABLE, "CERTIFICATE_VERIFY_FAILED"),
        ({"server_name": "other"}, Reason.UNAVAILABLE, "(?i)name"),
        ({"cert_file": untrusted, "key_file": untrusted_key}, Reason.UNAVAILABLE, "client certificate"),
        ({"endpoints": secure.url.replace("https", "http")}, Reason.UNAVAILABLE, "use https://"),
    ]:
        with fails(reason, match=cause):
            Client(**{"secret_dir": tmp_path} | options)


def test_the_constraints_of_a_trusted_certificate_apply(secure, tmp_path):
    ca, copy, extensions = tmp_path / "ca.crt", tmp_path / "copy.crt", tmp_path / "extensions"
    for days, lines, cause in [
        ("1", "basicConstraints=CA:FALSE", "neither a CA"),
        ("1", "keyUsage=keyCertSign", "neither a CA"),
        ("1", "basicConstraints=CA:TRUE\nextendedKeyUsage=clientAuth", "serverAuth"),
        ("1", "basicConstraints=CA:TRUE\n1.2.3=critical,DER:0500", "critical extension"),
        ("0", "basicConstraints=CA:TRUE", "valid only"),
    ]:
        extensions.write_text(lines)
        options = ["-clrext", "-extfile", extensions, "-days", days]
        run("openssl", "x509", "-in", ca, "-key", tmp_path / "ca.key", *options, "-out", copy)
        if days == "0":
            time.sleep(1)
        with fails(Reason.UNAVAILABLE, match=cause):
            Client(secret_dir=tmp_path, ca_file=copy)
        copy.write_text(copy.read_text() + ca.read_text())
        Client(secret_dir=tmp_path, ca_file=copy).close()
    for name in (None, "members.test"):
        Client(secret_dir=tmp_path, ca_file=tmp_path / "server.crt", server_name=name).close()


def test_a_watch_notices_a_replaced_cluster(cluster, tmp_path, connect):
    (old,), (new,) = cluster(), cluster()
    (tmp_path / "endpoints").write_text(old.url)
    watch = connect(secret_dir=tmp_path).watch("a")
    (tmp_path / "endpoints").write_text(new.url)
    old.kill()
    with fails(Reason.RESTORED):
        next(watch)


def test_logins_and_rotation(secure, tmp_path, connect):
    def log_in_as(user):
        secure.etcdctl(f"user add {user}:secret", f"user grant-role {user} app")
        (tmp_path / "password").write_text("secret\r\n")
        (tmp_path / "username").write_text(f"{user}\n")

    def check(value):
        lock.put("app/key", value)
        assert next(watch).kv.value == value

    secure.etcdctl("role add app", "role grant-permission app readwrite app/ --prefix")
    log_in_as("first")
    client = connect(secret_dir=tmp_path)
    watch, lock = client.watch("app/key"), client.lock("app/lock", ttl=30)
    secure.etcdctl("user add root:secret", "user grant-role root root", "auth enable")
    check(b"authentication enabled")
    with fails(Reason.PERMISSION_DENIED, match='write permission on the key "other"'):
        client.put("other", "")
    with fails(Reason.PERMISSION_DENIED):
        client.watch("other")
    with fails(Reason.UNAUTHENTICATED):
        Client(secret_dir=tmp_path, password="wrong")

    secure.etcdctl("user delete first")
    log_in_as("first")
    check(b"token invalidated")

    log_in_as("second")
    secure.etcdctl("user delete first")
    check(b"user rotated")

    secure.etcdctl("user add third --no-password", "user grant-role third app")
    for path in issue(tmp_path, "third"):
        path.rename(path.with_stem("tls"))
    (tmp_path / "username").unlink()
    (tmp_path / "password").unlink()
    secure.etcdctl("user delete second")
    check(b"certificate rotated")
