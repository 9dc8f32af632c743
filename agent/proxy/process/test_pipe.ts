type End = Pick<Deno.Conn, "read" | "write" | "close">;

/** Returns both ends of an in-memory connection. Each write transfers at most `maxBytes`. */
export function pipe(maxBytes = 1 << 16): [End, End] {
  const queues: Uint8Array[][] = [[], []];
  let changed = Promise.withResolvers<void>();
  let isClosed = false;
  const wake = () => {
    changed.resolve();
    changed = Promise.withResolvers();
  };
  const end = (side: number): End => ({
    async read(buffer) {
      while (queues[side].length === 0 && !isClosed) await changed.promise;
      const chunk = queues[side].shift();
      if (chunk !== undefined) buffer.set(chunk);
      return chunk?.length ?? null;
    },
    write(bytes) {
      queues[1 - side].push(bytes.slice(0, maxBytes));
      wake();
      return Promise.resolve(Math.min(bytes.length, maxBytes));
    },
    close() {
      isClosed = true;
      wake();
    },
  });
  return [end(0), end(1)];
}
