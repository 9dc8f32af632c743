import { startMirroredDatabase } from "../support/mirrored_database.ts";

Deno.test("a database with two copies survives its machine without losing a write", async () => {
  await using database = await startMirroredDatabase();
  const { cluster, clients, whileInSync, takesOver } = database;
  await whileInSync(async (primary, mirror) => {
    await primary.killMachine();
    const isTaken = await takesOver(mirror);
    if (isTaken) await clients.check(cluster.agents.indexOf(mirror));
    else await primary.run();
    return isTaken;
  });
});
