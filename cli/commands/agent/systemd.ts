/**
 * Notifies systemd that the service is ready, as in sd_notify(3). `notifySocket` is the value of `NOTIFY_SOCKET`: the path of a
 * datagram socket, or the name of an abstract socket after an `@`. Does nothing if `notifySocket` is undefined.
 */
export async function notifyReady(notifySocket: string | undefined): Promise<void> {
  if (notifySocket !== undefined) await notify(notifySocket, "READY=1");
}

/**
 * Sets the line that `systemctl status` shows for the service: the reason why the node takes no workloads, or nothing. Does nothing if
 * `notifySocket` is undefined.
 */
export async function notifyFailure(notifySocket: string | undefined, failure = ""): Promise<void> {
  if (notifySocket !== undefined) await notify(notifySocket, `STATUS=${failure.replaceAll("\n", " ")}`);
}

/** Asks systemd to wait `seconds` from now for the service's stop, instead of `TimeoutStopSec`. */
export function extendTimeout(notifySocket: string, seconds: number): Promise<void> {
  return notify(notifySocket, `EXTEND_TIMEOUT_USEC=${seconds * 1_000_000}`);
}

/** Reports whether systemd is shutting the machine down or rebooting it. False on a machine without systemctl. */
export async function isSystemStopping(): Promise<boolean> {
  try {
    // The exit code is not 0 in any other state than "running".
    const { stdout } = await new Deno.Command("systemctl", { args: ["is-system-running"] }).output();
    return new TextDecoder().decode(stdout).trim() === "stopping";
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return false;
    throw error;
  }
}

async function notify(notifySocket: string, message: string): Promise<void> {
  const path = notifySocket.replace(/^@/, "\0");
  const socket = Deno.listenDatagram({ transport: "unixpacket", path: "" });
  try {
    await socket.send(new TextEncoder().encode(message), { transport: "unixpacket", path });
  } finally {
    socket.close();
  }
}
