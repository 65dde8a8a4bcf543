"""An OpenID Connect provider that asks nothing. Its tokens have the claims of the file claims.json."""

import base64
import json
import subprocess
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

URL = "http://127.0.0.1:9001"


def openssl(arguments: str, data: bytes = b"") -> bytes:
    return subprocess.check_output(["openssl", *arguments.split()], input=data)


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def sign_token(nonce: str) -> str:
    now = int(time.time())
    claims = {"iss": URL, "aud": "cvlan", "iat": now, "exp": now + 300, "nonce": nonce}
    claims |= json.loads(Path("claims.json").read_text())
    text = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256"}, claims))
    return text + "." + encode(openssl("dgst -sha256 -sign issuer.key", text.encode()))


class Handler(BaseHTTPRequestHandler):
    def reply(self, body: object) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        if url.path == "/authorize":
            query = dict(parse_qsl(url.query))
            result = urlencode({"code": query["nonce"], "state": query["state"]})
            self.send_response(302)
            self.send_header("location", f"{query['redirect_uri']}?{result}")
            self.end_headers()
        elif url.path == "/jwks":
            modulus = openssl("rsa -in issuer.key -noout -modulus").decode().split("=")[1]
            self.reply({"keys": [{"kty": "RSA", "e": "AQAB", "n": encode(bytes.fromhex(modulus))}]})
        else:
            paths = {"issuer": "", "authorization_endpoint": "/authorize", "token_endpoint": "/token", "jwks_uri": "/jwks"}
            self.reply({name: URL + path for name, path in paths.items()})

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["content-length"])).decode()))
        self.reply({"id_token": sign_token(form["code"])})


openssl("genrsa -out issuer.key 2048")
HTTPServer(("127.0.0.1", 9001), Handler).serve_forever()
