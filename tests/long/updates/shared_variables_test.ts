import assert from "node:assert/strict";
import { OffsiteService } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { runCommand } from "../../../runtime/lib/command.ts";
import { clientOf } from "../../cluster/nodes.ts";
import { shareVariables } from "../../cluster/shared_variables.ts";
import { startTarget } from "../../support/offsite_targets.ts";

Deno.test("forty services share a 16 kB env_file, and update, roll back and recover", async () => {
  await using target = await startTarget("folder");
  const { url } = target;
  await shareVariables({
    count: 40,
    fileBytes: 16_000,
    async recover(lost, empty) {
      const offsite = clientOf(lost, OffsiteService);
      const { newRecoveryKey: recoveryKey } = await offsite.set({ target: { url } });
      await offsite.backUp({});
      const { stdout } = await runCommand({
        program: "restic",
        args: ["snapshots", "--no-lock", "--no-cache", "--json"],
        env: { RESTIC_REPOSITORY: url, RESTIC_PASSWORD: recoveryKey },
        timeoutMs: 60_000,
      });
      assert.match(stdout, /"format=3"/);
      await Array.fromAsync(clientOf(empty, OffsiteService).recover({ target: { url, recoveryKey } }));
    },
  });
});
