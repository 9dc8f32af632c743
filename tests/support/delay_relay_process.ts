/**
 * The process of a `DelayRelay`. It forwards redirected TCP connections to their original destinations. It uses system calls directly,
 * because the timers of the event loop have a resolution of a millisecond.
 *
 * Prints its port. Each line of its input is a round-trip time in milliseconds, and is answered with the number of serial round trips
 * so far. Ends with its input.
 *
 * @module
 */

const [AF_INET, SOCK_STREAM, SOL_IP, SO_ORIGINAL_DST, IPPROTO_TCP, TCP_NODELAY] = [2, 1, 0, 80, 6, 1];
const [POLLIN, POLLOUT, MSG_DONTWAIT, PR_SET_TIMERSLACK] = [1, 4, 0x40, 29];
const ADDRESS_BYTES = 16;
/** Maximum bytes in flight in one direction of a connection. */
const WINDOW_BYTES = 32 << 20;
/** Maximum size of one read, so that it does not delay what is due. */
const READ_BYTES = 256 << 10;
const MAX_CONNECTIONS = 64;
const MAX_WAIT_MS = 900;

const { symbols: libc } = Deno.dlopen("libc.so.6", {
  socket: { parameters: ["i32", "i32", "i32"], result: "i32" },
  listen: { parameters: ["i32", "i32"], result: "i32" },
  accept: { parameters: ["i32", "pointer", "pointer"], result: "i32" },
  connect: { parameters: ["i32", "buffer", "u32"], result: "i32" },
  close: { parameters: ["i32"], result: "i32" },
  getsockname: { parameters: ["i32", "buffer", "buffer"], result: "i32" },
  getsockopt: { parameters: ["i32", "i32", "i32", "buffer", "buffer"], result: "i32" },
  setsockopt: { parameters: ["i32", "i32", "i32", "buffer", "u32"], result: "i32" },
  recv: { parameters: ["i32", "buffer", "usize", "i32"], result: "isize" },
  send: { parameters: ["i32", "buffer", "usize", "i32"], result: "isize" },
  ppoll: { parameters: ["buffer", "u64", "buffer", "pointer"], result: "i32" },
  prctl: { parameters: ["i32", "u64"], result: "i32" },
});

/** What all connections share. `asked` and `answered` are Lamport clocks: the latest round trip that has reached a server, and a client. */
interface Link {
  roundTripMs: number;
  asked: number;
  answered: number;
}

/** One direction of a connection. */
class Direction {
  readonly #ring = new Uint8Array(WINDOW_BYTES);
  readonly #chunks: { dueMs: number; trip: number; data: Uint8Array<ArrayBuffer> }[] = [];
  #end = 0;
  #queuedBytes = 0;
  #hasEnded = false;

  constructor(readonly link: Link, readonly ends: { from: number; to: number; isAnswer: boolean }) {}

  get dueMs(): number {
    return this.#chunks[0]?.dueMs ?? Infinity;
  }

  get canReceive(): boolean {
    return !this.#hasEnded && this.#queuedBytes + READ_BYTES <= WINDOW_BYTES;
  }

  get isDone(): boolean {
    return this.#hasEnded && this.#queuedBytes === 0;
  }

  /** Reads from a socket that is ready. */
  receive(): void {
    const { link, ends } = this;
    if (this.#queuedBytes === 0 || this.#end === WINDOW_BYTES) this.#end = 0;
    const room = this.#ring.subarray(this.#end, this.#end + READ_BYTES);
    const dueMs = performance.now() + link.roundTripMs / 2;
    const length = Number(libc.recv(ends.from, room, BigInt(room.length), 0));
    this.#hasEnded = length <= 0;
    if (this.#hasEnded) return;
    const trip = ends.isAnswer ? link.asked : link.answered + 1;
    this.#chunks.push({ dueMs, trip, data: room.subarray(0, length) });
    this.#end += length;
    this.#queuedBytes += length;
  }

  /** Sends what is due, as far as the socket takes it. */
  send(): void {
    const { link, ends } = this, clock = ends.isAnswer ? "answered" : "asked";
    while (this.dueMs <= performance.now()) {
      const [chunk] = this.#chunks;
      const length = Number(libc.send(ends.to, chunk.data, BigInt(chunk.data.length), MSG_DONTWAIT));
      if (length <= 0) return;
      link[clock] = Math.max(link[clock], chunk.trip);
      this.#queuedBytes -= length;
      if (length === chunk.data.length) this.#chunks.shift();
      else chunk.data = chunk.data.subarray(length);
    }
  }
}

function relay(listener: number): void {
  const link: Link = { roundTripMs: 0, asked: 0, answered: 0 };
  // Each `struct pollfd` is a descriptor, and the wanted and returned events in the two halves of the next number.
  const polled = new Int32Array(4 + 8 * MAX_CONNECTIONS), timeout = new BigInt64Array(2);
  const events = (index: number) => polled[2 * index + 1] >> 16;
  for (let directions: Direction[] = [];;) {
    const nowMs = performance.now();
    let waitMs = MAX_WAIT_MS;
    polled.set([0, POLLIN, directions.length < 2 * MAX_CONNECTIONS ? listener : -1, POLLIN]);
    for (const [i, { ends, dueMs, canReceive }] of directions.entries()) {
      polled.set([canReceive ? ends.from : -1, POLLIN, dueMs <= nowMs ? ends.to : -1, POLLOUT], 4 + 4 * i);
      if (dueMs > nowMs) waitMs = Math.min(waitMs, dueMs - nowMs);
    }
    timeout[1] = BigInt(Math.ceil(waitMs * 1e6));
    libc.ppoll(polled, BigInt(2 + 2 * directions.length), timeout, null);
    let ended: number[] = [];
    for (const [i, direction] of directions.entries()) {
      if (events(2 + 2 * i) !== 0) direction.receive();
      direction.send();
      if (direction.isDone || events(3 + 2 * i) > POLLOUT) ended = [direction.ends.from, direction.ends.to];
    }
    for (const socket of ended) {
      libc.close(socket);
      directions = directions.filter(({ ends }) => ends.from !== socket);
    }
    if (events(1) !== 0) directions.push(...accept(listener, link));
    if (events(0) !== 0 && !answerInput(link)) return;
  }
}

/** Returns the directions of the next connection; none if its destination refuses it. */
function accept(listener: number, link: Link): Direction[] {
  const sockets = [libc.accept(listener, null, null), libc.socket(AF_INET, SOCK_STREAM, 0)];
  const address = new Uint8Array(ADDRESS_BYTES);
  libc.getsockopt(sockets[0], SOL_IP, SO_ORIGINAL_DST, address, Uint32Array.of(ADDRESS_BYTES));
  if (libc.connect(sockets[1], address, ADDRESS_BYTES) !== 0) {
    for (const socket of sockets) libc.close(socket);
    return [];
  }
  for (const socket of sockets) libc.setsockopt(socket, IPPROTO_TCP, TCP_NODELAY, Int32Array.of(1), 4);
  return sockets.map((from, i) => new Direction(link, { from, to: sockets[1 - i], isAnswer: i === 1 }));
}

/** Answers one line. Returns false at the end of the input. */
function answerInput(link: Link): boolean {
  const line = new Uint8Array(64);
  if (Deno.stdin.readSync(line) === null) return false;
  link.roundTripMs = parseFloat(new TextDecoder().decode(line));
  console.log(String(link.answered));
  return true;
}

const listener = libc.socket(AF_INET, SOCK_STREAM, 0), address = new DataView(new ArrayBuffer(ADDRESS_BYTES));
if (libc.listen(listener, MAX_CONNECTIONS) !== 0) throw new Error("Cannot start the relay: it cannot listen");
libc.getsockname(listener, address.buffer, Uint32Array.of(ADDRESS_BYTES));
libc.prctl(PR_SET_TIMERSLACK, 1n);
console.log(String(address.getUint16(2)));
relay(listener);
