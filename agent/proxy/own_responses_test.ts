import assert from "node:assert/strict";
import { HttpError } from "./http_error.ts";
import { encodeResponse, ownResponse } from "./own_responses.ts";

async function encoded(reason: HttpError, { accept = "", isHead = false } = {}): Promise<string> {
  return new TextDecoder().decode(encodeResponse(await ownResponse(reason, accept), { isHead }));
}

Deno.test("own responses are HTML for clients that prefer it, and JSON for all others", async () => {
  const reason = new HttpError(503, "<b> is down", { retryAfterSeconds: 7 });
  const page = await encoded(reason, { accept: "text/html,application/xhtml+xml,*/*;q=0.8" });
  assert.match(page, /^HTTP\/1\.1 503 [^]*Type: text\/html[^]*Retry-After: 7\r\n[^]*<p>&lt;b&gt; is down</);
  for (const accept of ["", "*/*", "text/html;q=0", "text/html;q=0.5, application/json", ';,"\xff']) {
    const [head, body] = (await encoded(reason, { accept })).split("\r\n\r\n");
    assert.match(head, new RegExp(`^HTTP/1.1 503 [^]*Content-Length: ${body.length}\r\n`));
    assert.deepEqual(JSON.parse(body), { error: "<b> is down", status: 503, title: "Service Unavailable" });
  }
  assert.match(await encoded(reason, { isHead: true }), /Content-Length: [1-9][^]*\r\n\r\n$/);
});
