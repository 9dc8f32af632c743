import type { AsUser } from "../../../runtime/sandbox/calls.ts";
import type { Steps } from "../../../runtime/sandbox/steps.ts";
import { FILE_HEADERS, streamedBody } from "./files.ts";
import type { AppContext } from "./route.ts";

/** Responds with the content of a sandbox's file. A small file needs no stream, and is never compressed. */
export async function sendFile(
  c: AppContext,
  { steps, path, user, compresses }: AsUser & { steps: Steps; path: string; compresses?: boolean },
): Promise<Response> {
  const { signal, held } = c.var;
  const { whole, chunks } = held.use(await steps.readFile(path, { user, signal }));
  const length = whole && { "content-length": String(whole.length) };
  // Without a length, a client can only tell by the connection that the body is cut off.
  const headers = { ...FILE_HEADERS, ...length ?? { connection: "close" } };
  if (c.req.method === "HEAD") return new Response(null, { headers });
  if (whole !== undefined) return c.env.send(whole, headers);
  const body = await streamedBody(async function* () {
    yield* chunks;
  }, { signal, open: held.move(), onError: c.env.cut });
  if (!compresses) return new Response(body, { headers });
  const compressed = (body as ReadableStream<Uint8Array<ArrayBuffer>>).pipeThrough(
    new CompressionStream("gzip"),
  );
  return new Response(compressed, { headers: { ...headers, "content-encoding": "gzip" } });
}
