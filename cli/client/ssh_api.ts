import { Buffer } from "node:buffer";
import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { Duplex, type Readable } from "node:stream";
import { Code, ConnectError } from "@connectrpc/connect";
import { createGrpcTransport } from "@connectrpc/connect-node";
import { ApiSession } from "../../agent/api/tls/api_session.ts";
import { CommandError, exitCode } from "../exit.ts";
import { untilInterrupted } from "../interrupt.ts";
import type { Io } from "../io.ts";
import type { SshDestination } from "../parse/ssh_destination.ts";
import { EMPTY_TOKEN, hasEmptyToken } from "./empty_token.ts";
import type { Http2Api, Http2ApiOptions } from "./http2_api.ts";
import { asRoot, NOT_FOUND, sshArgs, sshReason } from "./ssh.ts";
import { WHOLE_MESSAGE } from "../../runtime/lib/error_tags.ts";

/**
 * Prefix of the line that `node dial-stdio` prints before it forwards the agent's data. The rest of the line
 * is the value of the Authorization header, if any.
 */
export const GREETING = "hypercore-api ";
/** Maximum size of a login shell's output before the greeting, and of the retained error output, in bytes. */
const MAX_TEXT_BYTES = 65_536;
const DIAL = "hypercore node dial-stdio";
/** The URL for requests over ssh. The agent accepts `localhost` in the Host header. */
const URL_OF_AGENT = "http://localhost";

export interface SshApiOptions extends Pick<Http2ApiOptions, "interceptors"> {
  io: Io;
  /** API token. If absent, the node's own token is used, which requires root on the node. */
  token?: string;
}

/**
 * The ssh connection of each running command. All of a command's API clients share it, so that ssh asks for a
 * password only once.
 */
const connections = new WeakMap<Io, Promise<Http2Api>>();

/** Connects to the agent of a machine through ssh, see docs/reference/api.md. Throws ConnectError, or {@linkcode CommandError} if interrupted. */
export function openSshApi(destination: SshDestination, options: SshApiOptions): Promise<Http2Api> {
  return connections.getOrInsertComputed(options.io, () => connect(destination, options));
}

async function connect(destination: SshDestination, options: SshApiOptions): Promise<Http2Api> {
  // Open the SSH connection before the first API call, so that the time for typing an SSH password does not
  // count against that call's timeout.
  const first = await dial(destination, options);
  const unused = [first];
  const session = new ApiSession(new URL(URL_OF_AGENT), {
    async dial() {
      const { socket, authorization } = unused.pop() ?? await dial(destination, options);
      if (authorization === first.authorization) return socket;
      socket.destroy();
      throw new Error("another program is now listening on the agent's port");
    },
  });
  options.io.onConnect?.(() => session.close());
  const authorization = options.token === undefined ? first.authorization : `Bearer ${options.token}`;
  const request: ApiSession["request"] = (method, path, headers, rest) =>
    session.request(method, path, { ...headers, ...authorization !== "" && { authorization } }, rest);
  return {
    transport: createGrpcTransport({
      baseUrl: URL_OF_AGENT,
      interceptors: options.interceptors,
      // No HTTP/2 pings are needed, because ssh sends its own keepalives.
      sessionManager: { authority: session.authority, request, notifyResponseByteRead() {} },
    }),
    request: (path, headers) => request("POST", path, headers, {}),
  };
}

/**
 * Starts ssh and returns a socket to the remote agent. ssh exits when the socket closes or this process
 * exits.
 */
async function dial(
  destination: SshDestination,
  { io, token }: SshApiOptions,
): Promise<{ socket: Duplex; authorization: string }> {
  const args = sshArgs(destination, token === undefined ? asRoot(DIAL) : DIAL);
  using interrupt = untilInterrupted(io);
  // Make ssh ignore Ctrl-C, which the terminal sends to it too. Commands such as `run` still need the
  // connection to forward the signal.
  const ssh = spawn("/bin/sh", ["-c", 'trap "" INT QUIT; exec ssh -T "$@"', "sh", ...args], {
    env: io.environment(),
  });
  interrupt.signal.addEventListener("abort", () => ssh.kill());
  let stderr = "";
  ssh.stderr.on("data", (part) => stderr = (stderr + part).slice(-MAX_TEXT_BYTES));
  const ended = new Promise<number | null>((resolve) => ssh.once("close", resolve));
  const authorization = await readGreeting(ssh.stdout);
  if (authorization !== undefined) return { socket: socketOf(ssh), authorization };
  if (!ssh.stdout.readableEnded) ssh.kill();
  const code = await ended;
  const action = `Cannot reach the agent of "${destination.login}"`;
  if (interrupt.signal.aborted) throw new CommandError(`${action}: interrupted`, exitCode.interrupted);
  const withoutRoot = "log in as root, allow sudo without a password, or give --token";
  const hint = /sudo(-rs)?: (?!hypercore)/.test(stderr)
    ? `; ${hasEmptyToken(io) ? EMPTY_TOKEN : withoutRoot}`
    : code === NOT_FOUND
    ? "; install it"
    : "";
  throw new ConnectError(`${action}: ${sshReason(code, stderr)}${hint}`, Code.Unavailable, WHOLE_MESSAGE);
}

/**
 * Wraps a child process's input and paused output in one duplex stream. Destroying the stream kills the
 * process.
 */
function socketOf(child: ChildProcessWithoutNullStreams): Duplex {
  const socket = new Duplex({
    allowHalfOpen: false,
    read: () => child.stdout.resume(),
    write: (part, _encoding, done) => child.stdin.write(part, done),
  });
  child.stdout.on("data", (part) => socket.push(part) || child.stdout.pause()).once(
    "end",
    () => socket.push(null),
  );
  child.stdin.on("error", (error) => socket.destroy(error));
  socket.once("close", () => child.kill());
  // Deno's HTTP/2 sessions call `ref` and `unref` on any stream. They can be no-ops, because a command exits
  // without waiting for its connections.
  return Object.assign(socket, { ref() {}, unref() {} });
}

/**
 * Reads the output up to the end of the greeting line, and returns the Authorization value in that line.
 * Returns undefined if no greeting arrives.
 */
function readGreeting(output: Readable): Promise<string | undefined> {
  return new Promise((resolve) => {
    let text = "";
    output.once("end", () => resolve(undefined)).on("data", function read(part: Buffer) {
      text += part.toString("latin1");
      const match = new RegExp(`${GREETING}([ -~]*)\n`).exec(text);
      if (match === null && text.length <= MAX_TEXT_BYTES) return;
      output.off("data", read);
      if (match !== null) {
        output.pause().unshift(Buffer.from(text.slice(match.index + match[0].length), "latin1"));
      }
      resolve(match?.[1]);
    });
  });
}
