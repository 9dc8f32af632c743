import { once } from "node:events";
import http2 from "../../../runtime/deno/http2.ts";
import { type RawConnection, type TestProxy, TestUpstream } from "./support.ts";
import { until } from "../../../tests/support/until.ts";

/** Proxy limits with a short grace period at shutdown. */
export const SHORT = { shutdownGraceMs: 200 };
/** Head of a request for the workload `app`. */
export const APP = { ":path": "/", ":authority": "app" };

/** Runs a function with an HTTP/2 session to the proxy (prior knowledge). */
export async function withSession(
  port: number,
  run: (session: http2.ClientHttp2Session) => Promise<void>,
  hostname = "127.0.0.1",
): Promise<void> {
  const session = http2.connect(`http://${hostname}:${port}`);
  session.on("error", () => {});
  const closed = new Promise((resolve) => session.on("close", resolve));
  try {
    await run(session);
  } finally {
    session.close();
    await closed;
  }
}

/** Returns head and body of a response. */
export async function answerOf(
  stream: http2.ClientHttp2Stream,
): Promise<{ headers: http2.IncomingHttpHeaders; body: string }> {
  // Avoids an uncaught error if the stream is reset before the first read. The read then reports the reset.
  stream.on("error", () => {});
  const [headers] = await once(stream, "response");
  let body = "";
  for await (const chunk of stream) body += new TextDecoder("latin1").decode(chunk);
  return { headers, body };
}

/** Returns curl's exit code, HTTP version, status and output. */
export async function curl(port: number, path: string, ...args: string[]): Promise<string> {
  const { code, stdout } = await new Deno.Command("curl", {
    args: [
      ...[
        "-s",
        "--http2-prior-knowledge",
        "-m",
        "20",
        "-H",
        "Host: app",
        "-w",
        "\n%{http_version} %{http_code}",
      ],
      ...[...args, `http://127.0.0.1:${port}${path}`],
    ],
  }).output();
  const text = new TextDecoder("latin1").decode(stdout);
  const at = text.lastIndexOf("\n");
  return `${code} ${text.slice(at + 1)} ${text.slice(0, at)}`;
}

/** Creates an upstream that sends a text after it has received a request head, then runs a callback. */
export function answering(
  text: string,
  then = (connection: RawConnection) => connection.rest(),
): TestUpstream {
  return new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    await connection.send(text);
    await then(connection);
  });
}

/** Resolves once the proxy has no open connections. */
export async function eventuallyIdle({ proxy }: TestProxy): Promise<void> {
  await until("no connection is open", async () => (await proxy.stats()).openConnections === 0);
}
