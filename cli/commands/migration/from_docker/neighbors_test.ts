import assert from "node:assert/strict";
import type { DockerContainer } from "../../apps/docker_engine/engine.ts";
import { inStartOrder, neighborsOf } from "./neighbors.ts";
import { projectsOf } from "../../apps/docker_engine/project.ts";
import { dockerContainer, dockerVolume } from "../../apps/docker_engine/testing.ts";

function container(
  name: string,
  { network = "bridge", reads = "", writes = "", port = "", env = "" } = {},
): DockerContainer {
  const base = dockerContainer(name), Source = reads || writes;
  return {
    ...base,
    Config: { ...base.Config, Env: [env] },
    HostConfig: { ...base.HostConfig, PortBindings: { "80/tcp": [{ HostPort: port }] } },
    NetworkSettings: { Networks: { [network]: { Aliases: [name.split("-")[1]] } } },
    Mounts: Source ? [{ Type: "bind", Source, Destination: "/data", RW: writes !== "" }] : [],
  };
}

function neighborsOfBlog(...containers: DockerContainer[]): string[] {
  const docker = { containers, volumes: [] };
  return neighborsOf(projectsOf(docker).filter(({ name }) => name === "blog"), docker).map(({ kind, name }) =>
    `${kind} ${name}`
  );
}

function order(...containers: DockerContainer[]): string {
  return inStartOrder(projectsOf({ containers, volumes: [] })).map(({ name }) => name).join(" ");
}

Deno.test("neighbors share a network, directory or volume, also through other projects", () => {
  const lone = container("lone-box-1", { network: "edge" }), logs = { "/logs": dockerVolume("logs") };
  lone.Config.Labels = null;
  const found = neighborsOfBlog(
    container("blog-web-1", { network: "edge", writes: "/srv/blog/uploads" }),
    container("proxy-caddy-1", { network: "edge" }),
    container("stats-job-1", { reads: "/srv/blog/uploads/2026" }),
    dockerContainer("proxy-rotate-1", logs),
    dockerContainer("audit-job-1", logs),
    lone,
  );
  assert.deepEqual(found, ["project proxy", "project stats", "container lone-box-1", "project audit"]);
});

Deno.test("stopped containers, system paths and common readers make no neighbors", () => {
  const stopped = container("old-web-1", { network: "edge" });
  stopped.State.Running = false;
  const found = neighborsOfBlog(
    container("blog-web-1", { network: "edge", writes: "/srv/blog/uploads" }),
    container("blog-pdf-1", { reads: "/srv/fonts" }),
    container("wiki-pdf-1", { reads: "/srv/fonts" }),
    container("metrics-node-1", { reads: "/" }),
    stopped,
  );
  assert.deepEqual(found, []);
});

Deno.test("a project starts after those whose data or names it uses, and a proxy last", () => {
  const proxy = container("a-nginx-1", { port: "443" }),
    reader = container("b-job-1", { reads: "/srv/c/uploads" });
  const site = container("c-web-1", { writes: "/srv/c/uploads", env: "DB=mysql://maria:3306" });
  assert.equal(order(proxy, reader, site, container("d-maria-1", { port: "3306" })), "d c b a");
  assert.equal(order(reader, container("c-web-1", { writes: "/srv/c/uploads", env: "JOBS=job" })), "c b");
});
