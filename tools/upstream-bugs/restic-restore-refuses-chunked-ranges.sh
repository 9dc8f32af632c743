#!/usr/bin/env bash
# restic 0.18.1: with a REST server that sends chunked responses, `backup` and `check` succeed, and `restore` fails.
#
# HTTP allows a partial response without Content-Length. restic takes it for a file that is too short, although Content-Range and the body
# are right, and reports a status that the server never sent. It restores the same responses with `backend-error-redesign` turned off.
#
# Seen:  backup and check: exit 0
#        restore: exit 1, (416): partial out of bounds read
#        restore without backend-error-redesign: text
#
# Needs micromamba and python3.
set -euo pipefail
work=$(mktemp -d)
trap 'kill ${server:-} 2>/dev/null || true; rm -rf "$work"' EXIT
cd "$work"
micromamba create -yqp "$work/conda" -c conda-forge --override-channels restic=0.18.1 >/dev/null
cat >server.py <<'PYTHON'
import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
files = {}
class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def reply(self, status, headers={"Content-Length": 0}):
        self.send_response_only(status)
        for header in headers.items(): self.send_header(*header)
        self.end_headers()
    def do_POST(self):
        # The request that creates the repository has an empty chunked body.
        files[self.path] = self.rfile.read(int(self.headers["Content-Length"] or len("0\r\n\r\n")))
        self.reply(200)
    def do_DELETE(self):
        del files[self.path]
        self.reply(200)
    def do_HEAD(self):
        self.reply(200 if self.path in files else 404, {"Content-Length": len(files.get(self.path, b""))})
    def do_GET(self):
        chunked = {"Transfer-Encoding": "chunked"}
        if self.path.endswith("/"):
            body = json.dumps([path[len(self.path):] for path in list(files) if path.startswith(self.path)]).encode()
            self.reply(200, chunked)
        else:
            file = files[self.path]
            first, last = self.headers["Range"].removeprefix("bytes=").split("-")
            last = int(last or len(file) - 1)
            body = file[int(first):last + 1]
            self.reply(206, chunked | {"Content-Range": f"bytes {first}-{last}/{len(file)}"})
        self.wfile.write(b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body))
server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
print(server.server_port, flush=True)
server.serve_forever()
PYTHON
mkfifo port
python3 server.py >port 2>server.log &
server=$!
read -r port <port
export RESTIC_PASSWORD=password RESTIC_REPOSITORY=rest:http://127.0.0.1:$port/
restic() { conda/bin/restic --quiet --cache-dir cache "$@"; }
restic init >/dev/null
echo text | restic backup --stdin
restic check
echo "backup and check: exit 0"
restored=0
restic restore --target first latest 2>errors || restored=$?
reason=$(grep -om1 '(416).*read' errors || true)
echo "restore: exit $restored, $reason"
RESTIC_FEATURES=backend-error-redesign=false restic restore --target second latest
echo "restore without backend-error-redesign: $(cat second/stdin)"
[ "$restored $reason $(cat second/stdin)" = "1 (416): partial out of bounds read text" ] || { echo "this has changed" >&2; exit 1; }
