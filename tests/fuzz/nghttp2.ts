import { latin1, latin1Bytes } from "../../agent/proxy/http1/bytes.ts";
import type { HeaderField } from "../../agent/proxy/http2/hpack.ts";

/** Size of `nghttp2_nv`, in words of 64 bits: name, value, their lengths, flags. */
const FIELD_WORDS = 5;
/** Flags that `nghttp2_hd_inflate_hd2` reports. */
const FINAL = 1, EMIT = 2;
const TABLE_BYTES = 4_096n;

/** Opens nghttp2, whose HPACK shares nothing with the proxy's. curl depends on it, so every machine of the tests has it. */
export function openNghttp2() {
  return Deno.dlopen("libnghttp2.so.14", {
    nghttp2_hd_deflate_new: { parameters: ["buffer", "usize"], result: "i32" },
    nghttp2_hd_deflate_del: { parameters: ["pointer"], result: "void" },
    nghttp2_hd_deflate_change_table_size: { parameters: ["pointer", "usize"], result: "i32" },
    nghttp2_hd_deflate_hd: { parameters: ["pointer", "buffer", "usize", "buffer", "usize"], result: "isize" },
    nghttp2_hd_inflate_new: { parameters: ["buffer"], result: "i32" },
    nghttp2_hd_inflate_del: { parameters: ["pointer"], result: "void" },
    nghttp2_hd_inflate_hd2: {
      parameters: ["pointer", "buffer", "buffer", "buffer", "usize", "i32"],
      result: "isize",
    },
    nghttp2_hd_inflate_end_headers: { parameters: ["pointer"], result: "i32" },
  });
}

/** nghttp2's encoder and decoder for the header blocks of one connection. */
export class Nghttp2Codec implements Disposable {
  readonly #deflater: Deno.PointerValue;
  readonly #inflater: Deno.PointerValue;

  constructor(private readonly symbols: ReturnType<typeof openNghttp2>["symbols"]) {
    const created = new BigUint64Array(2);
    symbols.nghttp2_hd_deflate_new(created, TABLE_BYTES);
    symbols.nghttp2_hd_inflate_new(created.subarray(1));
    [this.#deflater, this.#inflater] = Array.from(created, (address) => Deno.UnsafePointer.create(address));
  }

  /** Changes the size of the encoder's dynamic table, which its next block announces. */
  resize(bytes: number): void {
    this.symbols.nghttp2_hd_deflate_change_table_size(this.#deflater, BigInt(bytes));
  }

  encode(fields: readonly HeaderField[]): Uint8Array {
    const texts = latin1Bytes(`${fields.flat().join("")}\0`);
    let address = Deno.UnsafePointer.value(Deno.UnsafePointer.of(texts));
    const list = new BigUint64Array(FIELD_WORDS * fields.length);
    fields.forEach(([name, value], i) => {
      const [nameBytes, valueBytes] = [BigInt(name.length), BigInt(value.length)];
      list.set([address, address + nameBytes, nameBytes, valueBytes], FIELD_WORDS * i);
      address += nameBytes + valueBytes;
    });
    const block = new Uint8Array(16 * fields.length + texts.length + 16);
    const length = this.symbols.nghttp2_hd_deflate_hd(
      this.#deflater,
      block,
      BigInt(block.length),
      list,
      BigInt(fields.length),
    );
    // Also keeps `texts` from the garbage collector until here.
    if (length < 0) throw new Error(`Cannot encode "${texts.toHex()}": error ${length}`);
    return block.subarray(0, Number(length));
  }

  /** Returns the fields of a block; undefined if it is malformed. */
  decode(block: Uint8Array): HeaderField[] | undefined {
    const field = new BigUint64Array(FIELD_WORDS), flags = new Int32Array(1);
    const fields: HeaderField[] = [];
    for (let rest = block;;) {
      const read = this.symbols.nghttp2_hd_inflate_hd2(
        this.#inflater,
        field,
        flags,
        rest,
        BigInt(rest.length),
        1,
      );
      if (read < 0) return undefined;
      rest = rest.subarray(Number(read));
      if (flags[0] & EMIT) fields.push([textAt(field[0], field[2]), textAt(field[1], field[3])]);
      if (flags[0] & FINAL) break;
    }
    this.symbols.nghttp2_hd_inflate_end_headers(this.#inflater);
    return fields;
  }

  [Symbol.dispose](): void {
    this.symbols.nghttp2_hd_deflate_del(this.#deflater);
    this.symbols.nghttp2_hd_inflate_del(this.#inflater);
  }
}

function textAt(address: bigint, length: bigint): string {
  const bytes = new Uint8Array(Number(length));
  if (length > 0) Deno.UnsafePointerView.copyInto(Deno.UnsafePointer.create(address)!, bytes);
  return latin1(bytes, 0, bytes.length);
}
