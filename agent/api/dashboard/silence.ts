/** Silence after which a stream counts as broken, milliseconds. The agent sends a message at least every five seconds. */
export const SILENCE_MS = 15_000;

/**
 * Yields the messages of a stream, and aborts it when none has come for {@linkcode SILENCE_MS}. A machine that loses its power closes
 * no connection, so the browser would otherwise show its last state for ever. Throws the error of the stream.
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
