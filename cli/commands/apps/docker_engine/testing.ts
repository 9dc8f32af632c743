import type { DockerContainer, DockerVolume } from "./engine.ts";

/** Returns a volume that Compose has created for `project`, or an anonymous one if `name` is a digit. */
export function dockerVolume(
  name: string,
  { project, ...rest }: Partial<DockerVolume> & { project?: string } = {},
): DockerVolume {
  const Labels = project === undefined ? null : { "com.docker.compose.project": project };
  return {
    Name: /^\d$/.test(name) ? name.repeat(64) : name,
    Driver: "local",
    Mountpoint: "",
    Labels,
    Options: null,
    ...rest,
  };
}

/**
 * Returns a fake running container with a name such as `shop-db-1`. `volumes` maps mount paths to volumes.
 */
export function dockerContainer(name: string, volumes: Record<string, DockerVolume> = {}): DockerContainer {
  const [project, service, number] = name.split("-");
  const labels = {
    project,
    service,
    "container-number": number,
    oneoff: "False",
    "project.working_dir": `/srv/${project}`,
  };
  return {
    Id: name,
    Name: `/${name}`,
    Image: "sha256:1",
    State: { Running: true, Paused: false, StartedAt: "2026-01-01T00:00:00Z" },
    Config: {
      Hostname: number.repeat(12),
      Image: service,
      Labels: Object.fromEntries(
        Object.entries(labels).map(([key, value]) => [`com.docker.compose.${key}`, value]),
      ),
    },
    HostConfig: {
      RestartPolicy: { Name: "no", MaximumRetryCount: 0 },
      UsernsMode: "",
      PortBindings: null,
    },
    Mounts: Object.entries(volumes).map(([Destination, { Name }]) => ({
      Type: "volume",
      Name,
      Source: "",
      Destination,
      RW: true,
    })),
  };
}
