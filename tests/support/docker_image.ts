import { readdirSync } from "node:fs";
import { debianLayer } from "./debian_layer.ts";
import { downloadDocker } from "./docker.ts";
import { busyboxImage, type TestImage } from "./images.ts";

/** Folder of the extensions that iptables loads. */
const XTABLES = `/usr/lib/${Deno.build.arch}-linux-gnu/xtables`;

/** Entrypoint. A cgroup that passes controllers on to its children can have no processes, so it first leaves the container's own. */
const START = `#!/bin/sh -e
cd /sys/fs/cgroup
busybox mkdir engine
echo $$ >engine/cgroup.procs
echo +cpu +cpuset +io +memory +pids >cgroup.subtree_control
cd /
busybox mount -t tmpfs tmpfs /run
# dockerd would give its own containerd 15 s, which is too little under emulation.
containerd &
until [ -S /run/containerd/containerd.sock ]; do busybox sleep 1; done
exec dockerd 2>&1
`;

/**
 * Returns an image of Debian's Docker Engine with default settings, and this machine's containerd, runc and iptables. Like the official
 * image, it declares a volume for Docker's data.
 */
export async function dockerImage(): Promise<TestImage> {
  const binDir = await downloadDocker();
  const layer = await debianLayer({
    programs: [
      ...["dockerd", "docker", "docker-proxy"].map((name) => `${binDir}/${name}`),
      ...["containerd", "containerd-shim-runc-v2"].map((name) => `/usr/bin/${name}`),
      ...["runc", "iptables", "ip6tables"].map((name) => `/usr/sbin/${name}`),
      ...readdirSync(XTABLES).map((name) => `${XTABLES}/${name}`),
    ],
  });
  return busyboxImage({
    compression: "none",
    layers: [layer, {
      "bin/start-docker": { content: START, mode: 0o755 },
      "run": { dir: true },
    }],
    config: {
      Cmd: ["/bin/start-docker"],
      Env: [`PATH=${binDir}:/usr/sbin:/usr/bin:/bin`],
      Volumes: { "/var/lib/docker": {} },
    },
  });
}
