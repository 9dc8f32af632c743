import { once } from "node:events";
import type { AddressInfo } from "node:net";
import tls from "node:tls";
import { create } from "@bufbuild/protobuf";
import { type Record, RecordSchema } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { recordAuthor } from "../../trust/beacon/signatures.ts";
import { memoryHandshakeIdentity, memoryIdentity } from "../../trust/beacon/testing.ts";
import type { HostPort } from "../../config.ts";
import type { PeerCertificate } from "../peer/certificate.ts";
import { PROTOCOL } from "../peer/handshake/dial.ts";
import { makePeerCertificate } from "../peer/testing.ts";
import { DENIED_PREFIX, type SignedRecord } from "../records/core/record.ts";
import type { RecordStore } from "../records/records.ts";
import { memoryStore } from "../records/testing.ts";
import { toWire } from "../records/wire.ts";
import { SubnetRecords } from "../subnets/subnet_records.ts";
import { EnrolServer, type EnrolServerOptions } from "./enrol_server.ts";

/**
 * A minimal member for tests, with only an identity and records. It treats every node that it has not revoked
 * as a member.
 */
export class TestMember {
  private constructor(
    readonly id: string,
    readonly identity: EnrolServerOptions["identity"],
    readonly records: RecordStore,
  ) {}

  static async open(): Promise<TestMember> {
    const identity = memoryIdentity();
    const records = await memoryStore({ author: recordAuthor(identity) });
    return new TestMember(identity.nodeId, memoryHandshakeIdentity(identity), records);
  }

  readonly isDenied = (nodeId: string) => this.records.get(`${DENIED_PREFIX}${nodeId}`) !== undefined;
  readonly isMember = (nodeId: string) => !this.isDenied(nodeId);

  /** Puts a node on this node's deny list. Returns the record, for other nodes to merge. */
  async deny({ id }: TestMember): Promise<Record> {
    const record = await this.records.put(`${DENIED_PREFIX}${id}`, new Uint8Array());
    return create(RecordSchema, toWire(record as SignedRecord));
  }

  /** Starts an enrolment server on loopback. `changes` overrides options of the server. */
  serve(changes: Partial<EnrolServerOptions> = {}): Promise<AsyncDisposable & { address: HostPort }> {
    const { id: nodeId, identity, records, isDenied, isMember } = this;
    const server = new EnrolServer({
      subnets: new SubnetRecords(records),
      nodeId,
      identity,
      isClone: () => Promise.resolve(false),
      prober: { probe: () => Promise.resolve("open") },
      enrolled: {
        isDenied,
        isMember,
        hasUseFor: () => true,
        provedKey: () => undefined,
        redeem: () => Promise.resolve(undefined),
      },
      keys: () => ({ version: 1n, secrets: [new Uint8Array(32)] }),
      onOtherKeys() {},
      enrollers: { all: [] },
      records,
      log: silentLog,
      ...changes,
    });
    return listenForEnrolment((socket, certificate) =>
      server.take(socket, { certificate, signal: new AbortController().signal })
    );
  }
}

let made: Promise<PeerCertificate> | undefined;

/** Opens a TLS port on loopback for the enrolment protocol. `take` gets each connection, and the port's certificate as DER. */
export async function listenForEnrolment(
  take: (socket: tls.TLSSocket, certificate: Uint8Array) => unknown,
): Promise<AsyncDisposable & { address: HostPort }> {
  const { certPem: cert, keyPem: key, der } = await (made ??= makePeerCertificate());
  const sockets: tls.TLSSocket[] = [];
  const server = tls.createServer({ cert, key, ALPNProtocols: [PROTOCOL.enrolment] }, (socket) => {
    sockets.push(socket.on("error", () => {}));
    take(socket, der);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return {
    address: { host: "127.0.0.1", port: (server.address() as AddressInfo).port },
    async [Symbol.asyncDispose]() {
      for (const socket of sockets) socket.destroy();
      await new Promise((resolve) => server.close(resolve));
    },
  };
}
