import type { Application } from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { Note } from "../output/notes.ts";
import type { ResolvedPath } from "./project_path.ts";

/** Inputs for reading an application: command-line options, environment variables and working directory. */
export interface ComposeInput {
  /**
   * Paths given with `-f`; later files override earlier ones. If empty, COMPOSE_FILE lists the files. If it is not set either,
   * `cwd` and its parent folders are searched for `compose.yaml` and the other default names.
   */
  files: readonly string[];
  /** Name given with `-p`. The default is COMPOSE_PROJECT_NAME, the file's `name`, or the name of its folder, in this order. */
  projectName?: string;
  /** Absolute path of `--project-directory`. It replaces the folder of the first file, and `cwd` in the search for files. */
  projectDirectory?: string;
  /** Profiles given with `--profile`. If empty, those of COMPOSE_PROFILES are active. */
  profiles: readonly string[];
  /** Services that the command names. They are active whatever their profiles. */
  services?: readonly string[];
  /** Paths given with `--env-file`. If empty, `.env` beside the first Compose file is read, if it exists. */
  envFiles: readonly string[];
  /** Environment variables of the process. They override variables from files. */
  environment: Readonly<Record<string, string>>;
  /** The directory that `~` and `${HOME}` mean, if that is not the HOME of `environment`. */
  home?: string;
  /** Absolute path of the working directory. */
  cwd: string;
}

/** A folder of this machine that shows the live files of an application, or fails while they are on another node. */
export interface CoveredFolder {
  /** Absolute, without symbolic links. */
  path: string;
  application: string;
}

/** An application read from Compose files, with the images that must be built before its deployment. */
export interface ComposeApplication {
  application: Application;
  /** Names of the services whose profiles are not active. */
  inactiveServices: readonly string[];
  /** The services before `up --scale`, which does not change what their mounts become. */
  unscaled?: Application["services"];
  /** What COMPOSE_REMOVE_ORPHANS and COMPOSE_IGNORE_ORPHANS ask for. */
  orphans?: "remove" | "ignore";
  /** Notes for the user about differences from Docker Compose, in the order of the files. */
  notes: readonly Note[];
  localMounts: readonly LocalMount[];
  /** Paths of the nodes that `x-hypercore.excluded_folders` keeps from becoming volumes. */
  excludedFolders: readonly string[];
  /** Images to build and push before the deployment. */
  builds: readonly ImageBuild[];
  /** Real path of the project's folder. */
  folder: string;
  /** The directory that `~` and `${HOME}` mean in its files; absent if they use neither. */
  userHome?: string;
  /** False for a home directory or /tmp, whose other files are not the project's. */
  ownsFolder: boolean;
  /** Everything that the files reach outside the project or the application. */
  reaches: readonly Reach[];
  /** The application, its volumes and its networks, if the files have chosen its name. Those that exist already are reaches too. */
  ownIfNew: readonly Reach[];
  /** The same with the application's secrets, if the directory has given the name. It counts only if a workload could rename that directory. */
  ownByDirectory: readonly Reach[];
  /** The paths of this machine that a deployment reads for itself, such as env files and build contexts, also optional ones that are missing. */
  sourcePaths: readonly ResolvedPath[];
  /** The paths of this machine that services mount or get copies of. Empty until the mounts are planned. */
  mountedPaths: readonly ResolvedPath[];
  /** Those of all applications. */
  covered: readonly CoveredFolder[];
}

/** Something outside the project or the application that Compose files use, which needs the user's consent. */
export interface Reach {
  /**
   * - on this machine: a `file` or folder, a `variable` of the user's environment, an option of a `build`
   * - in the cluster: an `application`, `secret`, `volume` or `network`
   * - on a node: a `folder`, a `device`, or a `privilege` that weakens the containment
   * - only where a workload could have written the files: a symbolic `link` out of a writable path, and a new `mount` of a host path
   */
  kind:
    | "file"
    | "link"
    | "mount"
    | "variable"
    | "build"
    | "application"
    | "secret"
    | "volume"
    | "network"
    | "folder"
    | "device"
    | "privilege";
  name: string;
  /** Where symbolic links lead a `folder` or `device` on the nodes; absent without links. A `file` has its target as its name. */
  targets?: string[];
  /** Keys of the Compose files, or variable files, that use it. */
  usedBy: string[];
}

/** A mount of a file or folder of the project. */
export interface LocalMount {
  service: string;
  target: string;
  /** Absolute. */
  path: string;
  isReadOnly: boolean;
  /** Relative to the project's folder, such as `./data`, `../data` or `.`. */
  label: string;
}

/** An image to build from local files. */
export interface ImageBuild {
  /** Name in the builder and in the cluster. After the build, the caller sets `image_digest` in the templates that have it. */
  image: string;
  /** Arguments of `docker build`. The last one is the context: an absolute path or a URL. */
  arguments: readonly string[];
  /** Set by `pull_policy: build`. */
  isAlwaysBuilt?: true;
  /** Inline Dockerfile (`dockerfile_inline`), passed to the builder on standard input. */
  dockerfile?: string;
  /** The paths of this machine that the builder opens. */
  inputs?: readonly BuildInput[];
}

/** A path of this machine that a builder opens. */
export interface BuildInput {
  /**
   * Builders find a `default-dockerfile` and an `ignore-file` by their names. Docker prefers the first default Dockerfile, and buildah the
   * last. A `direct` input is a local cache or a key or socket of ssh, which no copy can stand for.
   */
  role: "context" | "dockerfile" | "default-dockerfile" | "ignore-file" | "secret" | "direct";
  resolved: ResolvedPath;
  /** The argument of the builder that names the path. */
  argument?: string;
  /** The end of that argument that is the path, if that is not all of it. */
  text?: string;
}

/** The names of a project. */
export interface ProjectOutline {
  /** Name of its application. */
  name: string;
  /** Names of its services in the cluster, by each name that a user may give: that one, the key, and `container_name`. */
  services: ReadonlyMap<string, string>;
  /** Keys of its services in the files, by their names in the cluster. */
  keys?: ReadonlyMap<string, string>;
  /** Names in the cluster of those whose profiles are active; absent without files. */
  activeServices?: readonly string[];
  /** As in {@linkcode ComposeApplication}. */
  orphans?: ComposeApplication["orphans"];
  /** Real path of its folder; absent without files. */
  folder?: string;
  /** The same, if its files have chosen the application's name. */
  namingFolder?: string;
}
