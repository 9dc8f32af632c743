import assert from "node:assert/strict";
import { once } from "node:events";
import https from "node:https";
import net, { type AddressInfo } from "node:net";
import { pipeline } from "node:stream";
import { startFaultRegistry } from "../../tests/support/fault_registry.ts";
import { PROXY_VARIABLES } from "../lib/proxy_settings.ts";
import { parseReference } from "./reference.ts";
import { must, refusal, REGISTRY_IMAGE, TestRegistryClient } from "./testing.ts";

const LAYER = REGISTRY_IMAGE.layers[0];
const NOT_ACCEPTED = refusal(
  "unavailable",
  /certificate of "[^"]+" is not accepted.*ca\.crt.*--insecure-registry/,
);

Deno.test("registries are verified by the rules of Docker", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  /** Creates a certificate, which by default is self-signed and calls itself an authority. */
  const issue = async (name: string, address: string, ...more: string[]) => {
    const [cert, key] = [`${dir}/${name}.pem`, `${dir}/${name}.key`];
    const algorithm = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"];
    const names = ["-subj", `/CN=${name}`, "-addext", `subjectAltName=IP:${address}`];
    await must("openssl", "req", "-x509", ...algorithm, ...names, ...more, "-keyout", key, "-out", cert);
    return { cert: await Deno.readTextFile(cert), key: await Deno.readTextFile(key) };
  };
  const byOwn = ["-CA", `${dir}/own.pem`, "-CAkey", `${dir}/own.key`, "-addext", "basicConstraints=CA:FALSE"];
  const own = await issue("own", "127.0.0.1");
  const misnamed = await issue("misnamed", "192.0.2.1");
  const signed = await issue("signed", "127.0.0.1", ...byOwn);
  const certificatesDir = `${dir}/certs.d`;
  const install = async (host: string, files: Record<string, string>) => {
    await Deno.mkdir(`${certificatesDir}/${host}`, { recursive: true });
    for (const [name, text] of Object.entries(files)) {
      await Deno.writeTextFile(`${certificatesDir}/${host}/${name}`, text);
    }
  };
  using client = new TestRegistryClient({ certificatesDir });

  for (
    const [title, tls] of Object.entries({ "a self-signed certificate": own, "a private authority": signed })
  ) {
    await t.step(`${title} is accepted while it is in the registry's directory`, async () => {
      await using registry = startFaultRegistry({ tls, auth: { kind: "bearer" } });
      await using other = startFaultRegistry({ tls });
      const name = registry.add(REGISTRY_IMAGE, "a:1");
      await assert.rejects(client.manifest(name), NOT_ACCEPTED);
      await install(registry.host, { "ca.crt": misnamed.cert + own.cert });
      registry.fault = ({ kind, attempt }) =>
        kind === "blob" && attempt === 0 ? { kind: "break", afterBytes: 1_000 } : undefined;
      assert.deepEqual(await client.blob(name, LAYER), LAYER.bytes);
      await assert.rejects(client.manifest(`${registry.host}/none:1`), refusal("not-found", /no such image/));
      await assert.rejects(client.client.resolve(parseReference(`${other.host}/a:1`)), NOT_ACCEPTED);
      await assert.rejects(client.manifest(`${other.host}/a:1`), NOT_ACCEPTED);
      await install(registry.host, { "ca.crt": misnamed.cert });
      await assert.rejects(client.manifest(name), NOT_ACCEPTED);
      assert.equal(other.requests.length, 0);
    });
  }
  await t.step("a trusted certificate must name the registry, and be current", async () => {
    await using registry = startFaultRegistry({ tls: misnamed });
    await install(registry.host, { "ca.crt": misnamed.cert });
    await assert.rejects(client.manifest(`${registry.host}/a:1`), NOT_ACCEPTED);
    await using expired = startFaultRegistry({ tls: own });
    await install(expired.host, { "ca.crt": own.cert });
    const { now } = Date;
    using restore = new DisposableStack();
    restore.defer(() => Date.now = now);
    Date.now = () => now() + 365 * 24 * 3_600_000;
    await assert.rejects(client.manifest(`${expired.host}/a:1`), NOT_ACCEPTED);
  });
  await t.step(
    "an insecure registry may have any certificate, but the target of its redirect may not",
    async () => {
      await using registry = startFaultRegistry({
        tls: misnamed,
        auth: { kind: "bearer", identityToken: "id" },
      });
      await using storage = startFaultRegistry({ tls: misnamed });
      const name = registry.add(REGISTRY_IMAGE, "a:1");
      const login = { kind: "identity-token", token: "id" } as const;
      using lax = new TestRegistryClient({
        certificatesDir,
        insecureRegistries: [registry.host],
        login,
      });
      assert.deepEqual(await lax.blob(name, LAYER), LAYER.bytes);
      registry.fault = ({ kind }) => kind === "blob" ? { kind: "stall", afterBytes: 1_000 } : undefined;
      const canceled = new AbortController();
      const { endpoint } = await lax.manifest(name);
      const chunks = lax.client.blob(parseReference(name), LAYER, {
        endpoint,
        offset: 0,
        signal: canceled.signal,
      });
      await assert.rejects(Array.fromAsync(chunks, () => canceled.abort(new Error("enough"))), /enough/);
      registry.fault = ({ kind, path }) =>
        kind === "blob" ? { kind: "redirect", location: storage.baseUrl + path } : undefined;
      await assert.rejects(lax.blob(name, LAYER), NOT_ACCEPTED);
    },
  );
  await t.step("a client certificate is sent", async () => {
    for (const tls of [own, signed]) {
      const options = { ...tls, ca: own.cert, requestCert: true };
      await using server = https.createServer(
        options,
        (_, response) => response.setHeader("connection", "close").end(),
      );
      await once(server.listen(0, "127.0.0.1"), "listening");
      const host = `127.0.0.1:${(server.address() as AddressInfo).port}`;
      await install(host, { "ca.crt": own.cert });
      await assert.rejects(client.client.check(host), { code: "unavailable" });
      await install(host, { "client.cert": signed.cert });
      await assert.rejects(
        client.client.check(host),
        refusal("precondition", /client.cert has no client.key/),
      );
      await install(host, { "client.key": "damaged" });
      await assert.rejects(
        client.client.check(host),
        refusal("precondition", /Cannot use the certificates in/),
      );
      await install(host, { "client.key": signed.key });
      await client.client.check(host);
    }
  });
  await t.step("an insecure registry is reached through the machine's proxy", async () => {
    await using registry = startFaultRegistry({ tls: misnamed });
    registry.add(REGISTRY_IMAGE, "a:1");
    await using proxy = net.createServer((socket) =>
      socket.once("data", () => {
        const upstream = net.connect(Number(new URL(registry.baseUrl).port), "127.0.0.1");
        socket.write("HTTP/1.1 200 OK\r\n\r\n");
        pipeline(socket, upstream, socket, () => socket.destroy());
      })
    );
    await once(proxy.listen(0, "127.0.0.1"), "listening");
    using restore = new DisposableStack();
    for (const name of PROXY_VARIABLES) {
      const value = Deno.env.get(name);
      restore.defer(() => value === undefined ? Deno.env.delete(name) : Deno.env.set(name, value));
      Deno.env.delete(name);
    }
    Deno.env.set("ALL_PROXY", `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`);
    using lax = new TestRegistryClient({ certificatesDir, insecureRegistries: ["registry.example"] });
    assert.deepEqual(await lax.blob("registry.example/a:1", LAYER), LAYER.bytes);
  });
});
