import assert from "node:assert/strict";
import { openCLibrary } from "./c_library.ts";
import { setOptionsOnListeners } from "./listeners.ts";
import { freePort } from "../../tests/support/free_port.ts";
import { socketsOf } from "../../agent/proxy/testing/support.ts";

const NODELAY = [6, 1] as const, KEEPALIVE = [1, 9] as const;

/** Returns the value of a socket option for each descriptor. */
function options(fds: readonly number[], [level, option]: readonly [number, number]): number[] {
  const library = openCLibrary({
    getsockopt: { parameters: ["i32", "i32", "i32", "buffer", "buffer"], result: "i32" },
  });
  try {
    return fds.map((fd) => {
      const value = new Int32Array(1), length = new Int32Array([4]);
      const raw = (array: Int32Array<ArrayBuffer>) => new Uint8Array(array.buffer);
      const result = library.symbols.getsockopt(fd, level, option, raw(value), raw(length));
      return result === 0 ? value[0] : -1;
    });
  } finally {
    library.close();
  }
}

for (const hostname of ["127.0.0.1", "::1"]) {
  Deno.test(`connections on ${hostname} inherit their listener's options`, async () => {
    using listener = Deno.listen({ hostname, port: 0 });
    const { port } = listener.addr;
    for (const isSet of [false, true]) {
      if (isSet) setOptionsOnListeners(port);
      using _client = await Deno.connect({ hostname, port });
      using _accepted = await listener.accept();
      const { accepted, opened } = socketsOf(port);
      for (const option of [NODELAY, KEEPALIVE]) {
        assert.deepEqual(options(opened, option), [0]);
        assert.deepEqual(options(accepted, option), [isSet ? 1 : 0]);
      }
    }
  });
}

Deno.test("a port without a listener is named in the error", () => {
  const port = freePort();
  assert.throws(() => setOptionsOnListeners(port), new RegExp(`Cannot find the listeners of port "${port}"`));
});
