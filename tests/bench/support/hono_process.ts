import { Hono } from "hono";
import { proxy } from "hono/proxy";

// A reverse proxy as Hono's documentation describes it, on one thread. Arguments: port, upstream port.
const [port, upstreamPort] = Deno.args;
const app = new Hono().all(
  "*",
  (c) => proxy(`http://127.0.0.1:${upstreamPort}${c.req.path}`, { raw: c.req.raw, redirect: "manual" }),
);
Deno.serve({ hostname: "127.0.0.1", port: Number(port), onListen() {} }, app.fetch);
