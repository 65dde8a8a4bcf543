"""Prints the path and text of each webhook message. Returns 410 while the file NAME.gone exists for the path /NAME."""

import json
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        message = json.loads(self.rfile.read(int(self.headers["content-length"])))
        is_gone = Path(f".{self.path}.gone").exists()
        if not is_gone:
            print(self.path, message["text"], flush=True)
        self.send_response(410 if is_gone else 204)
        self.end_headers()


HTTPServer(("127.0.0.1", 9000), Handler).serve_forever()
