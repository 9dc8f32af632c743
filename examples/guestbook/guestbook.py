"""Web server of a guest book, which is stored in PostgreSQL."""

import html
import signal
import socket
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs

import psycopg2

PAGE = """<!doctype html>
<title>Guest book</title>
<h1>Guest book</h1>
<form method="post"><input name="text" placeholder="Your message" maxlength="200" required autofocus> <button>Sign</button></form>
<ul>{entries}</ul>
<p>{count} entries, served by {host}</p>
"""


class GuestBook(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        # The environment has the address and the password of the database.
        with psycopg2.connect() as connection, connection.cursor() as cursor:
            cursor.execute("select text from entries order by id desc limit 20")
            entries = "".join(f"<li>{html.escape(text)}" for (text,) in cursor.fetchall())
            cursor.execute("select count(*) from entries")
            (count,) = cursor.fetchone()
        self.answer(200, PAGE.format(entries=entries, count=count, host=socket.gethostname()))

    def do_POST(self):
        form = parse_qs(self.rfile.read(int(self.headers["content-length"])).decode())
        with psycopg2.connect() as connection, connection.cursor() as cursor:
            cursor.execute("insert into entries (text) values (%s)", [form["text"][0][:200]])
        self.answer(303, "", location="/")

    def answer(self, status, page, **headers):
        body = page.encode()
        self.send_response(status)
        for name, value in {"content-type": "text/html; charset=utf-8", "content-length": len(body), **headers}.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(body)


with psycopg2.connect() as connection, connection.cursor() as cursor:
    cursor.execute("select pg_advisory_xact_lock(1)")  # the replicas start at the same time
    cursor.execute("create table if not exists entries (id serial primary key, text text not null)")
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
ThreadingHTTPServer(("", 8080), GuestBook).serve_forever()
