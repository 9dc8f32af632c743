import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { IMAGE, type Steps } from "./trust_cluster.ts";

export const steps: Steps = async (test, trust) => {
  const { agents: [n1, n2], allowedDirectory } = trust;
  const project = `${n1.dir}/compose-guest`;
  const web = {
    image: IMAGE,
    cpus: 0.1,
    stop_signal: "SIGKILL",
    healthcheck: { test: ["CMD", "true"], interval: "1s" },
  };
  const deploy = async (file: object, { flags = [] as string[], folder = project, via = n1 } = {}) => {
    await Deno.mkdir(folder, { recursive: true });
    await Deno.writeTextFile(`${folder}/compose.yaml`, JSON.stringify(file));
    const env = {
      MARKER: "of the operator",
      HYPERCORE_MARKER: "of Hypercore",
      XDG_STATE_HOME: `${n1.dir}/compose-state`,
    };
    return await via.cli(["deploy", "-f", `${folder}/compose.yaml`, ...flags], { env });
  };
  await Deno.writeTextFile(`${n1.dir}/compose-marker`, "outside");
  const greedy = {
    services: {
      web: {
        ...web,
        environment: { SEEN: "$MARKER/$HYPERCORE_MARKER" },
        secrets: ["marker"],
        volumes: [`${allowedDirectory}:/node:ro`],
        networks: ["other"],
        userns_mode: "host",
      },
    },
    secrets: { marker: { file: "../compose-marker" } },
    networks: { other: { name: "compose-host_default" } },
  };

  await test.step("a Compose file reaches outside only with consent, and never our variables", async () => {
    const refused = await deploy(greedy);
    assert.equal(refused.code, 2, refused.err);
    assert.equal(refused.err.match(/^! /gm)?.length, 5, refused.err);
    assert.doesNotMatch(await n1.ok("apps"), /compose-guest/);
    const planned = JSON.parse((await deploy(greedy, { flags: ["--dry-run", "--json"] })).out);
    assert.deepEqual(planned.reaches.map(({ kind }: { kind: string }) => kind), [
      "variable",
      "file",
      "network",
      "folder",
      "privilege",
    ]);

    const allowed = await deploy(greedy, { flags: ["--yes"] });
    assert.equal(allowed.code, 0, allowed.err);
    const seen = await n1.ok("exec", "compose-guest/web", "sh", "-c", "echo $SEEN; cat /run/secrets/marker");
    assert.equal(seen, "of the operator/\noutside");
    const again = await deploy(greedy, { via: n2 });
    assert.match(again.out, /^= web +keep$/m, again.err);
  });

  await test.step("a Compose file cannot replace another application by naming it", async () => {
    const [file, folder] = [{ name: "compose-guest", services: { web } }, `${n1.dir}/compose-other`];
    const chosen = await deploy(file, { folder, flags: ["-p", "compose-guest", "--dry-run"] });
    assert.match(chosen.out, /^~ web +update/);
    assert.match((await deploy(file, { folder })).err, /was deployed by root on n2, and this node is n1/);
    const { code, err } = await deploy(file, { folder, flags: ["--grant", "same-project"] });
    assert.equal(code, 2, err);
    assert.match(err, /^! replaces the application compose-guest /m);
  });

  await test.step("the role read sees no digest of a Compose file's secret", async () => {
    const reader = await trust.client("compose-reader", "--role", "read");
    const url = "http://127.0.0.1:8000/cluster.services.api.ClusterService/List";
    let out = "";
    await trust.cluster.until("it sees the name of the secret's content", async () => {
      out = await n2.curl("-H", `Authorization: Bearer ${reader.token}`, "--json", "{}", url);
      return /content\/compose-guest\/[0-9a-f]{32}/.test(out);
    });
    assert(!out.includes(createHash("sha256").update("outside").digest("hex").slice(0, 16)), out);
  });

  await n1.ok("remove", "compose-guest");
};
