/** Parses /proc/PID/net/dev, and returns the counters of each interface by its name. */
export function parseInterfaces(text: string): Map<string, { receivedBytes: number; sentBytes: number }> {
  return new Map(
    text.matchAll(/^ *([^\s:]+):(.+)$/gm).map(([, name, counters]) => {
      const values = counters.trim().split(/ +/);
      return [name, { receivedBytes: Number(values[0]), sentBytes: Number(values[8]) }];
    }),
  );
}
