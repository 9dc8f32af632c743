#!/usr/bin/env python3
"""sandbox.py SCRIPT: runs a shell script in a microVM of its own, and prints its /tmp/result. See docs/guides/microvms.md."""
import json, os, sys, uuid
from urllib.error import HTTPError
from urllib.request import Request, urlopen

API = os.environ.get("API", "http://127.0.0.1:8001")
HEADERS = {"Authorization": "Bearer " + os.environ["HYPERCORE_TOKEN"], "Content-Type": "application/json"}


def call(method, path, body=None):
    """Sends bytes, or a dictionary as JSON, and returns the bytes of the answer."""
    data = json.dumps(body).encode() if isinstance(body, dict) else body
    try:
        with urlopen(Request(API + path, data, HEADERS, method=method)) as response:
            return response.read()
    except HTTPError as error:
        sys.exit(f"{error.code} {error.read().decode()}")


with open(sys.argv[1], "rb") as file:
    script = file.read()
name = f"box-{uuid.uuid4().hex[:12]}"
call("POST", "/spawn", {
    "name": name, "image_ref": "busybox:1", "args": ["sleep", "inf"], "runtime": {"name": "vm"}, "memory": 128,
    "network_mode": "internet-only",
    "ttl_seconds": 600,  # removes it even if this program is killed
})
try:
    call("PUT", f"/files?id={name}&path=/tmp/job.sh", script)
    command = {"id": name, "args": ["sh", "/tmp/job.sh"], "timeout_ms": 60_000}
    result = json.loads(call("POST", "/hypercore.v1.WorkloadService/ExecSync", command))
    print(result["stdout"] + result["stderr"], end="", file=sys.stderr)
    if result["exitCode"] != 0:
        sys.exit(f"{result['status']}, with exit code {result['exitCode']}")
    sys.stdout.buffer.write(call("GET", f"/files?id={name}&path=/tmp/result"))
finally:
    call("POST", "/cluster.services.api.ClusterService/Stop", {"id": name, "grace_ms": 0})
