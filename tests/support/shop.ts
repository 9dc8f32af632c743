import { existsSync } from "node:fs";
import { debianLayer } from "./debian_layer.ts";
import { busyboxImage, type TestImage } from "./images.ts";

const PYTHON = Deno.realPathSync("/usr/bin/python3").replace("/bin/", "/lib/");
const PACKAGES = "/usr/lib/python3/dist-packages";
/** What the Python packages import on one release of Debian or another. */
const DEPENDENCIES = ["async_timeout", "deprecated", "packaging", "wrapt", "typing_extensions.py"];
/** Large parts of Python's library that the application does not need. */
const UNUSED_MODULES =
  /^(config-|test$|distutils|ensurepip|idlelib|lib2to3|pydoc|tkinter|turtle|unittest|venv|xml)/;

/**
 * An application that stores the id of each order in PostgreSQL and Redis, at the names `db` and `cache`, and answers with 201
 * once both have it. It knows nothing of nodes: its connection pools connect again when a connection has ended.
 */
const SHOP = `
import redis, sqlalchemy
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from redis.backoff import ConstantBackoff
from redis.retry import Retry

db = sqlalchemy.create_engine("postgresql://postgres@db/postgres", pool_pre_ping=True, connect_args={"connect_timeout": 5})
cache = redis.Redis(host="cache", socket_timeout=5, retry=Retry(ConstantBackoff(0.1), 3),
                    retry_on_error=[redis.ConnectionError, redis.TimeoutError])

class Shop(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    timeout = 60

    def do_POST(self):
        self.answer(lambda order: self.store(order))

    def do_GET(self):
        self.answer(lambda _: self.count())

    def store(self, order):
        with db.begin() as connection:
            connection.execute(sqlalchemy.text("create table if not exists orders (id int primary key)"))
            connection.execute(sqlalchemy.text("insert into orders values (:id) on conflict do nothing"), {"id": order})
        cache.sadd("orders", order)
        return 201, ""

    def count(self):
        with db.connect() as connection:
            stored = connection.execute(sqlalchemy.text("select count(*) from orders")).scalar()
        return 200, f"{stored} {cache.scard('orders')}"

    def answer(self, act):
        try:
            status, text = act(int(self.path[1:] or 0))
        except Exception as error:
            status, text = 503, str(error)
        self.send_response(status)
        self.send_header("content-length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())

ThreadingHTTPServer(("", 8080), Shop).serve_forever()
`;

/** Returns an image of the application, with the Python packages `sqlalchemy`, `psycopg2` and `redis` of this machine. */
export async function shopImage(): Promise<TestImage> {
  const modules = [...Deno.readDirSync(PYTHON)].map(({ name }) => name).filter((name) =>
    !UNUSED_MODULES.test(name)
  );
  const objects = [`${PYTHON}/lib-dynload`, `${PACKAGES}/psycopg2`].flatMap((dir) =>
    [...Deno.readDirSync(dir)].filter(({ name }) => name.endsWith(".so")).map(({ name }) => `${dir}/${name}`)
  );
  const layer = await debianLayer({
    programs: ["/usr/bin/python3", ...objects],
    files: [
      ...modules.map((name) => `${PYTHON}/${name}`),
      ...["psycopg2", "redis", "sqlalchemy"].map((name) => `${PACKAGES}/${name}`),
      ...DEPENDENCIES.map((name) => `${PACKAGES}/${name}`).filter(existsSync),
    ],
  });
  return busyboxImage({
    compression: "none",
    layers: [layer, { "shop.py": { content: SHOP } }],
    config: { Entrypoint: ["/usr/bin/python3", "/shop.py"], Cmd: [], ExposedPorts: { "8080/tcp": {} } },
  });
}

/** Returns an image of Redis from this machine's package `redis-server`. It stores each change in the volume /data. */
export async function redisImage(): Promise<TestImage> {
  const layer = await debianLayer({ programs: ["/usr/bin/redis-server"] });
  const options = [
    "--dir",
    "/data",
    "--appendonly",
    "yes",
    "--appendfsync",
    "always",
    "--protected-mode",
    "no",
  ];
  return busyboxImage({
    compression: "none",
    layers: [layer],
    config: {
      Entrypoint: ["/usr/bin/redis-server"],
      Cmd: options,
      ExposedPorts: { "6379/tcp": {} },
      Volumes: { "/data": {} },
    },
  });
}
