/** User and group id of the proxy's process. It needs no account: neither useradd nor systemd assigns ids from 65520 to 65533. */
export const PROXY_USER = 65_521;

/** Parses /proc/PID/stat; see proc_pid_stat(5). `startedAt` tells a process from a later one with its pid, and is absent for an empty text. */
export function parseStat(text: string): { state: string; threads: number; startedAt?: string } {
  const fields = text.slice(text.lastIndexOf(")") + 2).split(" ");
  return { state: fields[0], threads: Number(fields[17]), startedAt: fields[19] };
}
