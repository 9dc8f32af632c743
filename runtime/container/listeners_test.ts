import assert from "node:assert/strict";
import { listeningInodes } from "./listeners.ts";

Deno.test("only sockets that wait for clients beyond loopback count as listening", () => {
  const table: [string, string, boolean][] = [
    ["00000000:0050", "0A", true],
    ["7F00580A:0050", "0A", true],
    ["00000000000000000000000000000000:C350", "0A", true],
    ["00000000:0035", "07", true],
    ["0100007F:0050", "0A", false],
    ["00000000000000000000000001000000:0050", "0A", false],
    ["0000000000000000FFFF00000100007F:0050", "0A", false],
    ["0200580A:C350", "01", false],
    ["00000000:C350", "07", false],
  ];
  const header =
    "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode";
  for (const [local, state, listens] of table) {
    const line =
      `   0: ${local} 00000000:0000 ${state} 00000000:00000000 00:00000000 00000000     0        0 4711 1`;
    assert.deepEqual(listeningInodes(`${header}\n${line}\n`), listens ? ["4711"] : [], local);
  }
});
