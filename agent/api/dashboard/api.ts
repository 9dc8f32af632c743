import type { DescMethod } from "@bufbuild/protobuf";
import { Code, ConnectError, createClient, createContextKey, type Interceptor } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-web";
import { ClusterService } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { CertificateService } from "../../../proto/gen/hypercore/v1/certificate_pb.ts";
import { ClusterAdminService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { DashboardService } from "../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { HistoryService } from "../../../proto/gen/hypercore/v1/history_pb.ts";
import { LogService } from "../../../proto/gen/hypercore/v1/log_pb.ts";
import { LossService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { PreviewService } from "../../../proto/gen/hypercore/v1/preview_pb.ts";
import { TerminalService } from "../../../proto/gen/hypercore/v1/terminal_pb.ts";
import { TokenService } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { UsageService } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { loginCode } from "./route.ts";
import { SocketCalls } from "./socket_calls.ts";

const withSession: Interceptor = (next) => (request) => {
  const key = sessionKey();
  if (key !== undefined) request.header.set("hypercore-session", key);
  return next(request);
};

/** Context value of a call: a function that is told the call's method before the call is made. */
export const ON_CALL = createContextKey<(method: DescMethod) => void>(() => {});

const announceCall: Interceptor = (next) => (request) => {
  request.contextValues.get(ON_CALL)(request.method);
  return next(request);
};

export const socketCalls: SocketCalls = new SocketCalls(sessionKey);

const transport = createConnectTransport({
  baseUrl: location.origin,
  useBinaryFormat: true,
  interceptors: [withSession, announceCall],
  fetch: socketCalls.fetch,
});

/** Clients of the agent's services. */
export const api = {
  dashboard: createClient(DashboardService, transport),
  cluster: createClient(ClusterService, transport),
  workloads: createClient(WorkloadService, transport),
  admin: createClient(ClusterAdminService, transport),
  apps: createClient(AppService, transport),
  history: createClient(HistoryService, transport),
  logs: createClient(LogService, transport),
  loss: createClient(LossService, transport),
  previews: createClient(PreviewService, transport),
  terminals: createClient(TerminalService, transport),
  tokens: createClient(TokenService, transport),
  usage: createClient(UsageService, transport),
  volumes: createClient(VolumeService, transport),
  certificates: createClient(CertificateService, transport),
};

/** Reports whether a call failed because the session has ended. */
export function isLoggedOut(error: unknown): boolean {
  return ConnectError.from(error).code === Code.Unauthenticated;
}

/** Reports whether a call failed because the agent could not be reached. */
export function isUnreachable(error: unknown): boolean {
  return [Code.Unknown, Code.Unavailable].includes(ConnectError.from(error).code);
}

/** Reports whether a call failed because the role or the scope of the token does not permit it. */
export function isDenied(error: unknown): boolean {
  return ConnectError.from(error).code === Code.PermissionDenied;
}

/** Returns the message of an error, as shown to the user. */
export function reasonOf(error: unknown): string {
  if (error instanceof Error && !(error instanceof ConnectError)) return error.message;
  const { code, rawMessage } = ConnectError.from(error);
  if (rawMessage.startsWith("HTTP 403")) return "Cannot show this: your token does not permit it";
  return code === Code.Unknown ? "Cannot reach the agent" : rawMessage;
}

/**
 * Name of the local storage entry with the session key. Unlike cookies, local storage is not shared with other ports of the host.
 */
const KEY = "hypercore-session";

/** Returns the session key, which is sent in a header of every request; undefined without a session. */
export function sessionKey(): string | undefined {
  return localStorage.getItem(KEY) ?? undefined;
}

/** Logs in with an API token or a one-time code. If the login fails, throws an Error with the agent's reason. */
export async function logIn(token: string): Promise<void> {
  const headers = { authorization: `Bearer ${token}`, "hypercore-session": sessionKey() ?? "" };
  const response = await fetch("/login", { method: "POST", headers });
  const answer = await response.json();
  if (!response.ok) throw new Error(answer.error);
  localStorage.setItem(KEY, answer.key);
}

/** Logs in with the one-time code in the URL, if there is one. Returns the reason if the login fails, otherwise an empty string. */
export async function logInByLink(): Promise<string> {
  const code = loginCode();
  if (code === undefined) return "";
  history.replaceState(null, "", "#/");
  try {
    await logIn(code);
    return "";
  } catch {
    return "This link has expired or was used before.";
  }
}

/** Timeout of a logout, in milliseconds. */
const LOGOUT_TIMEOUT_MS = 10_000;

/**
 * Ends the session, on the agent and then in this browser. Throws an Error if the agent does not confirm it. The
 * browser then keeps the session key, without which the session could not be ended.
 */
export async function logOut(): Promise<void> {
  const headers = { "hypercore-session": sessionKey() ?? "" };
  const failure = (reason: string, cause?: unknown) =>
    new Error(`${reason}, so your session may still be valid. Click "Log out" to try again.`, { cause });
  const signal = AbortSignal.timeout(LOGOUT_TIMEOUT_MS);
  const response = await fetch("/logout", { method: "POST", headers, signal }).catch((cause) => {
    throw failure("The agent cannot be reached", cause);
  });
  if (!response.ok) throw failure(`The agent responded with status ${response.status}`);
  localStorage.removeItem(KEY);
}
