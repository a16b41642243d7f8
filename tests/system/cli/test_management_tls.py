"""`leveret setup` and `leveret doctor` use the URL's certificates for the management plugin too."""

import ssl
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import trustme
from leveret.cli._policies import Management

pytestmark = pytest.mark.more


class NoPolicies(BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\n[]")


@contextmanager
def serving(authority, clients):
    """Gives the address of a server with the plugin's handshake. The plugin itself takes a minute to start."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.configure_trust(context)
    context.verify_mode = clients
    with HTTPServer(("127.0.0.1", 0), NoPolicies) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"https://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.fixture
def authority(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    made = trustme.CA()
    made.cert_pem.write_to_path("ca")
    trustme.CA().cert_pem.write_to_path("other")
    client = made.issue_cert("shop")
    client.cert_chain_pems[0].write_to_path("cert")
    client.private_key_pem.write_to_path("key")
    client.private_key_and_cert_chain_pem.write_to_path("both")
    return made


def test_the_plugin_is_trusted_as_the_url_or_the_system_says(authority, monkeypatch):
    with serving(authority, ssl.CERT_NONE) as address:
        for trusting in ("127.0.0.1?cacertfile=ca", "127.0.0.1?verify=none"):
            assert Management(f"amqps://{trusting}", address).here() == ""
        for doubting in ("127.0.0.1", "127.0.0.1?cacertfile=other", "localhost?verify=none"):
            assert Management(f"amqps://{doubting}", address).here().startswith("cannot trust the certificate")
        monkeypatch.setenv("SSL_CERT_FILE", "ca")
        assert Management("amqps://127.0.0.1?cacertfile=other", address).here() == ""


def test_the_plugin_gets_the_clients_certificate(authority):
    url = "amqps://127.0.0.1?cacertfile=ca"
    with serving(authority, ssl.CERT_REQUIRED) as address:
        for files in ("certfile=both", "certfile=cert&keyfile=key"):
            assert Management(f"{url}&{files}", address).here() == ""
        assert "certfile=" in Management(url, address).here()
