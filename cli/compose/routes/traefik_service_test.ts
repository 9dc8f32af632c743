import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { type MigrationSource, moveProblem } from "../../commands/migration/from_docker/choices.ts";
import type { DockerContainer } from "../../commands/migration/docker/engine.ts";

Deno.test("a move from Docker ends the project's Traefik, but no other inactive service", () => {
  const problemWith = (Image: string) => {
    const Labels = { "com.docker.compose.service": "proxy" };
    const containers = [
      fake<DockerContainer>({ Name: "/proxy", State: { Running: true }, Config: { Image, Labels } }),
    ];
    return moveProblem(
      fake<MigrationSource>({
        application: { services: [] },
        project: { containers },
        docker: { containers },
      }),
      [],
    );
  };
  assert.equal(problemWith("docker.io/library/traefik:v3"), undefined);
  assert.match(problemWith("traefik/whoami")!, /this deployment does not include/);
});
