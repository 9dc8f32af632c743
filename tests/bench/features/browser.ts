/**
 * Stands in for the dashboard's page: it logs in, and makes calls with the page's own transport. `POST /SERVICE/METHOD` with the
 * request as JSON makes one call, and returns each response as a line of JSON. With `?action` the call is an action, and with
 * `?until=TEXT` a stream ends after the first response that contains the text.
 */

import { type DescService, fromJson, toJsonString } from "@bufbuild/protobuf";
import { createClient } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-web";
import { ACTION_HEADER, SocketCalls } from "../../../agent/api/dashboard/socket_calls.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { CertificateService } from "../../../proto/gen/hypercore/v1/certificate_pb.ts";
import { DashboardService } from "../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { HistoryService } from "../../../proto/gen/hypercore/v1/history_pb.ts";
import { LogService } from "../../../proto/gen/hypercore/v1/log_pb.ts";
import { LossService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { PreviewService } from "../../../proto/gen/hypercore/v1/preview_pb.ts";
import { TerminalService } from "../../../proto/gen/hypercore/v1/terminal_pb.ts";
import { UsageService } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";

const SERVICES: readonly DescService[] = [
  AppService,
  CertificateService,
  DashboardService,
  HistoryService,
  LogService,
  LossService,
  PreviewService,
  TerminalService,
  UsageService,
  VolumeService,
];

const authorization = `Bearer ${Deno.env.get("TOKEN")}`;
const login = await fetch("/login", { method: "POST", headers: { authorization } });
if (!login.ok) throw new Error(`Cannot log in: ${await login.text()}`);
const { key } = await login.json();
/** What a browser adds to each request. */
const pageHeaders = { cookie: login.headers.getSetCookie()[0].split(";")[0], origin: location.origin };

globalThis.WebSocket = class extends WebSocket {
  constructor(url: string | URL) {
    super(url, { headers: pageHeaders });
  }
};

const transport = createConnectTransport({
  baseUrl: location.origin,
  useBinaryFormat: true,
  fetch: new SocketCalls(() => key).fetch,
});

async function call(request: Request): Promise<Response> {
  const { pathname, searchParams } = new URL(request.url);
  const method = SERVICES.flatMap(({ methods }) => methods)
    .find(({ parent, name }) => pathname === `/${parent.name}/${name}`)!;
  const headers = new Headers({ ...pageHeaders, "hypercore-session": key });
  if (searchParams.has("action")) headers.set(ACTION_HEADER, crypto.randomUUID());
  const ended = new AbortController();
  const client = createClient(method.parent, transport) as Record<string, CallableFunction>;
  const input = fromJson(method.input, await request.json());
  const result = client[method.localName](input, { headers, signal: ended.signal });
  const until = searchParams.get("until");
  const lines: string[] = [];
  for await (const message of method.methodKind === "unary" ? [result] : result) {
    lines.push(toJsonString(method.output, message));
    if (until !== null && lines.at(-1)!.includes(until)) break;
  }
  ended.abort();
  return new Response(lines.join("\n"));
}

Deno.serve({
  hostname: "127.0.0.1",
  port: Number(Deno.env.get("BROWSER_PORT")),
  onListen: () => console.log("ready"),
  onError: (error) => new Response(String(error), { status: 500 }),
}, call);
