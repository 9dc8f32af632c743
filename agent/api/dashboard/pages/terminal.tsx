import type { MessageInitShape } from "@bufbuild/protobuf";
import { useEffect, useRef, useState } from "preact/hooks";
import type { ExecRequestSchema } from "../../../../proto/gen/hypercore/v1/workload_pb.ts";
import { api, reasonOf } from "../api.ts";
import { caller } from "../caller.ts";
import type * as Emulator from "../emulator.ts";

const SHELL = ["sh", "-c", "command -v bash >/dev/null && exec bash; exec sh"];

/**
 * Page section with a shell inside a workload. The shell starts when the user opens it, and exits when the
 * user leaves the page.
 */
export function TerminalSection({ id }: { id: string }) {
  const [isOpen, setOpen] = useState(false);
  if (!caller.may("TerminalService/Open")) return null;
  return (
    <section>
      <h2>Terminal</h2>
      <button type="button" onClick={() => setOpen(!isOpen)}>
        {isOpen ? "Close the terminal" : "Open a terminal"}
      </button>
      {isOpen && <Shell id={id} />}
    </section>
  );
}

function Shell({ id }: { id: string }) {
  const parent = useRef<HTMLDivElement>(null);
  const [status, setStatus] = useState("Shift+Tab leaves the terminal.");
  useEffect(() => {
    const abort = new AbortController();
    runShell(id, parent.current!, abort.signal).catch(reasonOf).then(setStatus);
    return () => abort.abort();
  }, [id]);
  return (
    <>
      <div class="shell" ref={parent} />
      <small role="status">{status}</small>
    </>
  );
}

/**
 * Starts a shell in a workload and connects it to a terminal emulator. Returns a status message once the
 * shell has exited.
 */
async function runShell(id: string, parent: HTMLElement, closed: AbortSignal): Promise<string> {
  const { openEmulator }: typeof Emulator = await import(
    new URL("/dashboard.emulator.js", location.href).href
  );
  closed.throwIfAborted();
  const emulator = openEmulator(parent, closed);
  // If any input fails to reach the agent, the shell is closed, because a command with a missing part could
  // do something else.
  const lost = new AbortController();
  const signal = AbortSignal.any([closed, lost.signal]);
  const opened = Promise.withResolvers<string>();
  let sent: Promise<unknown> = opened.promise;
  const send = (request: MessageInitShape<typeof ExecRequestSchema>["request"]) => {
    sent = sent
      .then(async () =>
        api.terminals.send({ terminal: await opened.promise, message: { request } }, { signal })
      )
      .catch((error) => lost.abort(error));
  };
  const size = () => ({ columns: emulator.cols, rows: emulator.rows });
  emulator.onData((text) => send({ case: "stdin", value: new TextEncoder().encode(text) }));
  emulator.onResize(() => send({ case: "resize", value: size() }));
  emulator.focus();
  const start = { id, args: SHELL, env: ["TERM=xterm-256color"], tty: true, stdin: true, window: size() };
  for await (const { terminal, message } of api.terminals.open(start, { signal })) {
    opened.resolve(terminal);
    const { response } = message!;
    if (response.case === "stdout") await new Promise<void>((done) => emulator.write(response.value, done));
    if (response.case === "exitCode") return `The shell exited with code ${response.value}.`;
  }
  return "The shell has exited.";
}
