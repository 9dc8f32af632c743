/** Compose file of an application with two web servers and PostgreSQL. Its variables choose image and revision. */
const COMPOSE = `
services:
  web:
    image: \${IMAGE}
    entrypoint: [/usr/bin/python3, /web.py]
    environment: {REVISION: "\${REVISION}"}
    volumes: ["./web.py:/web.py:ro"]
    ports: [{ published: 8080, target: 8080, app_protocol: http }]
    mem_limit: 128m
    healthcheck: {test: "wget -qO- http://127.0.0.1:8080/", interval: 1s, timeout: 10s, start_period: 30s}
    depends_on: {db: {condition: service_healthy}}
    deploy: {replicas: 2}
  db:
    image: \${DATABASE}
    volumes: ["data:/var/lib/postgresql/data"]
    mem_limit: 256m
    healthcheck: {test: "psql -h 127.0.0.1 -c 'select 1'", interval: 1s, timeout: 10s, start_period: 1m}
volumes: {data: }
`;

/**
 * Web server whose responses name its revision. `POST /ID` stores a row, `GET /rows` returns the ids of all rows, and each
 * message on a WebSocket is answered with the revision.
 */
const WEB = `
import base64, hashlib, json, os, signal, sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
import psycopg2

REVISION = os.environ["REVISION"]

class Web(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    database = None

    def query(self, statement, *values):
        if self.database is None:
            self.database = psycopg2.connect(host="db", user="postgres", connect_timeout=5)
            self.database.autocommit = True
        cursor = self.database.cursor()
        cursor.execute(statement, values)
        return cursor

    def do_GET(self):
        if self.headers.get("upgrade", "").lower() == "websocket":
            self.talk()
        elif self.path == "/rows":
            self.answer(200, json.dumps([id for (id,) in self.query("select id from rows").fetchall()]))
        else:
            self.answer(200, REVISION)

    def do_POST(self):
        self.query("insert into rows values (%s)", self.path[1:])
        self.answer(201, REVISION)

    def answer(self, status, text):
        self.send_response(status)
        self.send_header("content-length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def talk(self):
        key = self.headers["sec-websocket-key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
        self.send_response(101)
        self.send_header("upgrade", "websocket")
        self.send_header("connection", "upgrade")
        self.send_header("sec-websocket-accept", base64.b64encode(hashlib.sha1(key.encode()).digest()).decode())
        self.end_headers()
        self.close_connection = True
        while (head := self.rfile.read(2)) and head[0] == 0x81:
            self.rfile.read(4 + (head[1] & 127))
            self.wfile.write(bytes([0x81, len(REVISION)]) + REVISION.encode())

    def log_message(self, *_):
        pass

database = psycopg2.connect(host="db", user="postgres", connect_timeout=5)
with database, database.cursor() as cursor:
    cursor.execute("select pg_advisory_xact_lock(1)")
    cursor.execute("create table if not exists rows (id text primary key)")
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
server = ThreadingHTTPServer(("", 8080), Web)
server.daemon_threads = True
server.serve_forever()
`;

/** Writes the application to a directory: a Compose file with the variables IMAGE, REVISION and DATABASE. */
export async function writeRevisionsApp(dir: string): Promise<void> {
  await Deno.mkdir(dir);
  await Deno.writeTextFile(`${dir}/compose.yaml`, COMPOSE);
  await Deno.writeTextFile(`${dir}/web.py`, WEB);
}
