/**
 * Program with the servers that an agent calls: a registry with a token service and a signed image, and on port 443 a repository of
 * restic below /restic/, which answers all other paths with 200. Its argument is a directory with `cert.pem` and `key.pem`. It writes
 * the image's reference and the signer's key to `image.json` there, and the requests for other paths to `requests`.
 */
import { startFaultRegistry } from "../../support/fault_registry.ts";
import { busyboxImage } from "../../support/images.ts";
import { newSigner, putTagged, simpleSignatures } from "../../support/signatures.ts";

const [dir] = Deno.args;
const tls = { cert: Deno.readTextFileSync(`${dir}/cert.pem`), key: Deno.readTextFileSync(`${dir}/key.pem`) };
const files = new Map<string, Uint8Array<ArrayBuffer>>();

Deno.serve({ ...tls, hostname: "0.0.0.0", port: 443, onListen() {} }, async (request) => {
  const { pathname } = new URL(request.url), body = await request.bytes();
  if (pathname.startsWith("/restic/")) return repository(request, { path: pathname, body });
  await Deno.writeTextFile(`${dir}/requests`, `${pathname}\n`, { append: true });
  return new Response("ok");
});

const registry = startFaultRegistry({ tls, auth: { kind: "bearer" } }), { port } = new URL(registry.baseUrl);
Object.assign(registry, {
  host: `registry.outside.test:${port}`,
  baseUrl: `https://token.outside.test:${port}`,
});
const image = busyboxImage(), signer = newSigner(), { digest } = image.manifest;
const reference = registry.add(image, "test/web:1");
putTagged(registry, "test/web", { digest, signatures: simpleSignatures({ digest, signer }) });
await Deno.writeTextFile(`${dir}/image.new`, JSON.stringify({ reference, key: signer.pem }));
await Deno.rename(`${dir}/image.new`, `${dir}/image.json`);

/** Answers a request of restic's REST protocol, version 1. */
function repository(
  { method, headers }: Request,
  { path, body }: { path: string; body: Uint8Array<ArrayBuffer> },
) {
  if (method === "POST" && !path.endsWith("/")) files.set(path, body);
  if (method === "DELETE") files.delete(path);
  if (method === "POST" || method === "DELETE") return new Response();
  if (path.endsWith("/")) {
    return Response.json(
      [...files.keys()].filter((each) => each.startsWith(path)).map((each) => each.slice(path.length)),
    );
  }
  const [, from = 0, to = Infinity] = /=(\d+)-(\d+)?/.exec(headers.get("range") ?? "") ?? [];
  const bytes = files.get(path)?.slice(Number(from), Number(to) + 1);
  return new Response(bytes, { status: bytes === undefined ? 404 : headers.has("range") ? 206 : 200 });
}
