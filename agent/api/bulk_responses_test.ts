import assert from "node:assert/strict";
import {
  Code,
  ConnectError,
  createClient,
  createConnectRouter,
  createContextValues,
} from "@connectrpc/connect";
import type { UniversalClientResponse } from "@connectrpc/connect/protocol";
import { createTransport as connect } from "@connectrpc/connect/protocol-connect";
import { createTransport as grpc } from "@connectrpc/connect/protocol-grpc";
import { createTransport as grpcWeb } from "@connectrpc/connect/protocol-grpc-web";
import { compressionGzip } from "@connectrpc/connect-node";
import { FileService } from "../../proto/gen/hypercore/v1/files_pb.ts";
import { BULK_BYTES } from "../rpc/message_parts.ts";
import { takeBulkData, withBulkData } from "./bulk_responses.ts";

const SIZES = [BULK_BYTES, 0, 1, 70_000, BULK_BYTES - 1, 70_000];

/** Returns a client of a service that yields messages of {@linkcode SIZES} from one buffer, and then fails. */
function clientOf(createTransport: typeof grpc, options: { isBinary: boolean; isCompressed: boolean }) {
  const router = createConnectRouter({
    interceptors: [takeBulkData()],
    acceptCompression: [compressionGzip],
    compressMinBytes: 0,
  });
  router.service(FileService, {
    async *read() {
      const buffer = new Uint8Array(Math.max(...SIZES));
      for (const [index, size] of SIZES.entries()) yield { data: buffer.fill(index).subarray(0, size) };
      throw new ConnectError("the disk broke", Code.DataLoss);
    },
  });
  const handle = withBulkData(router.handlers.find(({ method }) => method === FileService.method.read)!);
  const transport = createTransport({
    async httpClient({ body, signal, ...request }) {
      const given = {
        httpVersion: "2.0",
        body: body!,
        signal: signal!,
        contextValues: createContextValues(),
      };
      return { trailer: new Headers(), ...await handle({ ...request, ...given }) } as UniversalClientResponse;
    },
    baseUrl: "http://memory",
    useBinaryFormat: options.isBinary,
    interceptors: [],
    acceptCompression: options.isCompressed ? [compressionGzip] : [],
    sendCompression: null,
    compressMinBytes: 0,
    readMaxBytes: 1 << 20,
    writeMaxBytes: 1 << 20,
  });
  return createClient(FileService, transport);
}

Deno.test("bulk data and a later error arrive whole in every protocol", async () => {
  const formats = [
    { isBinary: true, isCompressed: false },
    { isBinary: true, isCompressed: true },
    { isBinary: false, isCompressed: false },
  ];
  for (const createTransport of [grpc, grpcWeb, connect]) {
    for (const format of formats) {
      const received: Uint8Array[] = [];
      await assert.rejects(async () => {
        for await (const { data } of clientOf(createTransport, format).read({})) {
          received.push(new Uint8Array(data));
        }
      }, { code: Code.DataLoss });
      assert.deepEqual(received, SIZES.map((size, index) => new Uint8Array(size).fill(index)));
    }
  }
});
