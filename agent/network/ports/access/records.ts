import { create, equals, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { type PortAccess, PortAccessSchema } from "../../../../proto/gen/hypercore/v1/port_access_pb.ts";
import type { RecordKey } from "../../../cluster/records/core/kinds.ts";
import type { StoredRecord } from "../../../cluster/records/core/record.ts";
import type { Records } from "../../../cluster/records/records.ts";
import { type HostPorts, hostPortsText, parseHostPorts } from "../../../spec/ports.ts";

export const PORT_ACCESS_PREFIX = "port-access/";

/** The records that say which host ports are closed to public addresses; see the message `PortAccess`. */
export class PortAccessRecords {
  readonly #records: Pick<Records, "get" | "list" | "put" | "remove" | "read">;

  constructor(records: Pick<Records, "get" | "list" | "put" | "remove" | "read">) {
    this.#records = records;
  }

  get(ports: HostPorts): PortAccess | undefined {
    const record = this.#records.get(keyOf(ports));
    return record && this.#decode(record);
  }

  list(): PortAccess[] {
    return this.#records.list(PORT_ACCESS_PREFIX).flatMap((record) => this.#decode(record) ?? []);
  }

  /** Writes the record of these ports, unless it would stay the same. */
  async put(ports: HostPorts, fields: MessageInitShape<typeof PortAccessSchema>): Promise<void> {
    const access = { ...create(PortAccessSchema, fields), hostPorts: hostPortsText(ports) };
    const before = this.get(ports);
    if (before !== undefined && equals(PortAccessSchema, before, access)) return;
    await this.#records.put(keyOf(ports), toBinary(PortAccessSchema, access));
  }

  async removeWhere(isObsolete: (access: PortAccess) => boolean): Promise<void> {
    for (const { hostPorts } of this.list().filter(isObsolete)) {
      await this.#records.remove(keyOf(parseHostPorts(hostPorts)));
    }
  }

  #decode(record: StoredRecord): PortAccess | undefined {
    return this.#records.read(record, (value) => {
      const access = fromBinary(PortAccessSchema, value);
      if (keyOf(parseHostPorts(access.hostPorts)) !== record.key) throw new Error("it names other ports");
      return access;
    });
  }
}

function keyOf({ protocol, hostPort, count, hostAddress }: HostPorts): RecordKey {
  return `${PORT_ACCESS_PREFIX}${protocol}/${hostPort}+${count}${hostAddress ? `@${hostAddress}` : ""}`;
}
