/**
 * A stream counts as broken after this many milliseconds without a message. The agent sends a message at
 * least every five seconds.
 */
export const SILENCE_MS = 15_000;

/**
 * Yields the messages of a stream, and aborts the stream if no message arrives for {@linkcode SILENCE_MS}. A
 * machine that loses power does not close connections, so the browser would otherwise show stale data
 * forever. Errors of the stream are rethrown.
 */
export async function* untilSilent<T>(
  open: (signal: AbortSignal) => AsyncIterable<T>,
  signal: AbortSignal,
): AsyncGenerator<T> {
  const silence = new AbortController();
  let timer = setTimeout(() => silence.abort(), SILENCE_MS);
  try {
    for await (const message of open(AbortSignal.any([signal, silence.signal]))) {
      clearTimeout(timer);
      timer = setTimeout(() => silence.abort(), SILENCE_MS);
      yield message;
    }
  } finally {
    clearTimeout(timer);
  }
}
