import { shareVariables } from "../../cluster/shared_variables.ts";

Deno.test("forty services share a 16 kB env_file, and update, roll back and recover", async () => {
  await shareVariables({ count: 40, fileBytes: 16_000 });
});
