/** What E2B's SDKs do not send or check, with the real helper on this machine. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { existsSync } from "node:fs";
import { gzipSync } from "node:zlib";
import { encodeEnvelope, transformSplitEnvelope } from "@connectrpc/connect/protocol";
import { Hono } from "hono";
import { RuntimeError } from "../../../../runtime/lib/errors.ts";
import { silentLog as log } from "../../../../runtime/lib/log.ts";
import { encodeJson } from "../../../../runtime/sandbox/calls.ts";
import { Helper } from "../../../../runtime/sandbox/helper.ts";
import { deadline, LocalProgram } from "../../../../runtime/sandbox/testing.ts";
import { randomBytes } from "../../../../tests/support/random.ts";
import { until } from "../../../../tests/support/until.ts";
import { withStatus } from "../../http/files.ts";
import type { HttpError } from "../../http/http_error.ts";
import { type Env, MAX_BODY_BYTES } from "../../http/route.ts";
import { listenHttp } from "../../http/server.ts";
import { MAX_RECEIPT_BYTES } from "./files.ts";
import { serveEnvd } from "./mod.ts";

type Headers = Record<string, string>;
const RAW = { "content-type": "application/octet-stream" };
const isGone = (pid: number) => !existsSync(`/proc/${pid}`);

Deno.test("envd's calls", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  await Deno.chmod(dir, 0o777);
  const program = stack.use(new LocalProgram());
  const steps = new Helper(() => Promise.resolve(program.open()));
  const app = new Hono<Env>().all("*", async (c) => {
    using held = new DisposableStack();
    c.set("held", held);
    c.set("signal", c.env.signal);
    return await serveEnvd(c, { steps, log }).catch((error) => {
      const { status, message } = withStatus(error) as HttpError;
      return c.json({ message }, status);
    });
  });
  const options = { address: { host: "127.0.0.1", port: 0 }, log, guest: { app, takes: () => true } };
  const url = `http://127.0.0.1:${stack.use(await listenHttp(app, options)).address.port}`;
  const post = (path: string, body: Uint8Array | FormData, headers: Headers = {}) =>
    fetch(url + path, { method: "POST", body: body as BodyInit, headers, signal: deadline() });
  const unary = (method: string, request: object, headers: Headers = {}) =>
    post(`/${method}`, encodeJson(request), { "content-type": "application/json", ...headers });
  const outcome = async (response: Promise<Response>) =>
    `${(await response).status} ${await (await response).text()}`;
  async function* stream(method: string, request: object, headers: Headers = {}) {
    const type = { "content-type": "application/connect+json" };
    const { body } = await post(`/${method}`, encodeEnvelope(0, encodeJson(request)), {
      ...type,
      ...headers,
    });
    assert(body);
    for await (const { data } of transformSplitEnvelope(1 << 20)(body)) {
      yield JSON.parse(Buffer.from(data).toString());
    }
  }
  const start = async (script: string, headers?: Headers) => {
    const messages = stream(
      "process.Process/Start",
      { process: { cmd: "sh", args: ["-c", script] } },
      headers,
    );
    return { pid: (await messages.next()).value.event.start.pid as number, messages };
  };

  await t.step("a deadline kills a command", async () => {
    const { pid, messages } = await start("exec sleep 600", { "connect-timeout-ms": "1000" });
    assert.equal((await messages.next()).value.error.code, "deadline_exceeded");
    await messages.return();
    await until("the command is killed", () => isGone(pid));
  });

  await t.step(
    "a silent command gets keepalives, and a client that stalls and leaves does not end it",
    async () => {
      const script = `read line; head -c 50000000 /dev/zero; touch ${dir}/done`;
      const { pid, messages } = await start(script, { "keepalive-ping-interval": "1" });
      assert.deepEqual((await messages.next()).value, { event: { keepalive: {} } });
      const input = { process: { pid }, input: { stdin: btoa("\n") } };
      assert.equal(await outcome(unary("process.Process/SendInput", input)), "200 {}");
      while (!(await messages.next()).value.event.data);
      assert.match(await outcome(unary("process.Process/List", {})), new RegExp(`"pid":${pid}`));
      await messages.return();
      await until("the command has run to its end", () => existsSync(`${dir}/done`));
    },
  );

  await t.step("an upload that is damaged or cut off changes nothing", async () => {
    const [path, data] = [`/files?path=${dir}/file`, randomBytes(1 << 20)];
    const [gzip, packed] = [{ ...RAW, "content-encoding": "gzip" }, gzipSync(data)];
    assert.match(await outcome(post(path, packed, gzip)), /^200 /);
    assert.match(
      await outcome(post(path, gzipSync(data.subarray(1)).subarray(0, -4), gzip)),
      /^400 .*gzip is damaged/,
    );
    assert.match(await outcome(post(path, new Uint8Array(8 << 20).fill(1), gzip)), /^400 .*gzip is damaged/);
    const form = '--a\r\nContent-Disposition: form-data; name="file"\r\n\r\npart';
    const type = { "content-type": "multipart/form-data; boundary=a" };
    assert.match(await outcome(post(path, Buffer.from(form), type)), /^400 .*cut off/);
    assert.match(
      await outcome(post(path, gzipSync(`${form}\r\n--a--\r\n`), { ...gzip, ...type })),
      /^400 .*only application\/octet-stream can be compressed/,
    );
    for (const encoding of ["gzip", "identity"]) {
      const response = await fetch(url + path, { headers: { "accept-encoding": encoding } });
      assert(Buffer.from(await response.bytes()).equals(data));
    }
  });

  await t.step(
    "a form cannot write beside the path of its query, and has a limited number of files",
    async () => {
      const form = new FormData();
      // JSON needs two bytes for each quote.
      const metadata = { "x-metadata-a": '"'.repeat(3_500) };
      for (let at = 0; at < MAX_RECEIPT_BYTES / 7_000; at++) {
        form.append("file", new Blob(["a"]), `${dir}/${at}`);
      }
      assert.match(await outcome(post(`/files?path=${dir}/small`, form)), /^400 .*may have one file/);
      assert(!existsSync(`${dir}/1`));
      assert.match(await outcome(post("/files", form, metadata)), /^413 .*more than the first \d+ files/);
    },
  );

  await t.step("a small file has a length", async () => {
    const response = await fetch(`${url}/files?path=${dir}/small`);
    assert.deepEqual([await response.text(), response.headers.get("content-length")], ["a", "1"]);
  });

  await t.step("a list of many parts is one response, and an empty list is too", async () => {
    const list = async () =>
      await (await unary("filesystem.Filesystem/ListDir", { path: `${dir}/many` })).json();
    await Deno.mkdir(`${dir}/many`);
    assert.deepEqual(await list(), {});
    for (let at = 0; at < 500; at++) Deno.symlinkSync("none", `${dir}/many/${at}`);
    const { entries } = await list();
    assert.deepEqual(
      [entries.length, entries[0].type, entries[0].permissions],
      [500, "FILE_TYPE_SYMLINK", "lrwxrwxrwx"],
    );
  });

  await t.step("bad input gets an error that names the mistake", async () => {
    const stat = (headers: Headers) => unary("filesystem.Filesystem/Stat", { path: dir }, headers);
    const cases: [() => Promise<Response>, RegExp][] = [
      [() => unary("process.Process/CloseStdin", { process: { tag: "a" } }), /^400 .*unknown key \\"tag/],
      [() => unary("process.Process/SendSignal", { process: { pid: 1 }, signal: 9 }), /^404 .*"not_found"/],
      [
        () => unary("process.Process/SendInput", { input: { stdin: "a".repeat(MAX_BODY_BYTES) } }),
        /^400 .*at most/,
      ],
      [() => unary("process.Process/Start", {}), /^415 .*application\/connect\+json/],
      [() => unary("filesystem.Filesystem/ListDir", { path: `${dir}/none` }), /^404 .*"not_found"/],
      [() => unary("filesystem.Filesystem/MakeDir", { path: dir }), /^409 .*"already_exists"/],
      [() => unary("filesystem.Filesystem/MakeDir", {}), /^400 .*a path is empty/],
      [() => unary("files/compose", {}), /^501 .*Hypercore lacks/],
      [() => stat({ authorization: `Basic ${btoa("nobody-here:")}` }), /^400 .*has no user/],
      [() => stat({ "connect-timeout-ms": "soon" }), /^400 .*connect-timeout-ms/],
      [() => post(`/files?path=${dir}`, new Uint8Array(8 << 20), RAW), /^400 .*not a regular file/],
      [() => post(`/files?path=${dir}/a`, Buffer.from("a"), { ...RAW, "x-metadata-a": "ü" }), /^400 .*ASCII/],
      [() => post(`/files?path=${dir}/a`, Buffer.from("a")), /^400 .*its type must be/],
      [() => fetch(`${url}/files?path=${dir}/none`), /^404 .*no such file/],
    ];
    for (const [send, expected] of cases) assert.match(await outcome(send()), expected);
    const [{ error }] = await Array.fromAsync(
      stream("process.Process/Start", { process: { cmd: `${dir}/none` } }),
    );
    assert.equal(error.code, "invalid_argument");
  });

  await t.step("the end of the sandbox is not mistaken for a missing file", async () => {
    const { messages } = await start("read line");
    steps.close(new RuntimeError("not-found", "the sandbox has ended"));
    const [{ error }] = await Array.fromAsync(messages);
    assert.match(`${error.code} ${error.message}`, /^unavailable .*was not found/);
    assert.match(await outcome(unary("filesystem.Filesystem/Stat", { path: dir })), /^502 .*was not found/);
    assert.match(await outcome(fetch(`${url}/files?path=${dir}/file`)), /^502 .*was not found/);
  });
});
