import type { Application } from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { Note } from "../output/notes.ts";
import type { ResolvedPath } from "../../runtime/trees/resolved_paths.ts";

/** Inputs for reading an application: command-line options, environment variables and working directory. */
export interface ComposeInput {
  /**
   * Paths given with `-f`; later files override earlier ones. If empty, COMPOSE_FILE lists the files. If that
   * variable is unset too, `cwd` and its parent directories are searched for `compose.yaml` and the other
   * default names.
   */
  files: readonly string[];
  /**
   * Name given with `-p`. The default is COMPOSE_PROJECT_NAME, the file's `name`, or the name of the project
   * directory, in this order.
   */
  projectName?: string;
  /**
   * Absolute path given with `--project-directory`. Overrides the default project directory, which is that of
   * the first file, and replaces `cwd` in the search for Compose files.
   */
  projectDirectory?: string;
  /** Profiles given with `--profile`. If empty, COMPOSE_PROFILES lists the active profiles. */
  profiles: readonly string[];
  /** Services named on the command line. They are active regardless of their profiles. */
  services?: readonly string[];
  /** Paths given with `--env-file`. If empty, `.env` beside the first Compose file is read, if it exists. */
  envFiles: readonly string[];
  /** Environment variables of the process. They override variables from files. */
  environment: Readonly<Record<string, string>>;
  /** The directory that `~` and `${HOME}` expand to, if different from HOME in `environment`. */
  home?: string;
  /** Absolute path of the working directory. */
  cwd: string;
  /** What was read from pipes, by path, so that the files can be read again with this input. */
  contents?: Map<string, { data: Uint8Array; stat: Deno.FileInfo }>;
  /** What the cluster has decided for the project. If absent, the application counts as new. */
  kept?: {
    /** Name of the application. */
    name: string;
    /** Value of COMPOSE_PROJECT_NAME. */
    variable: string;
    /** Whether the user's token has a scope. */
    isScoped?: boolean;
    /** The networks that other projects define as internal. */
    internalNetworks?: readonly string[];
  };
}

/** The names of a Compose project. */
export interface NamedProject {
  /** Name of the application in the cluster. */
  name: string;
  /** Name that Compose gives the project; see project_name.ts. */
  composeName: string;
  /** Whether `-p` or the user's environment has chosen the name. */
  isNamedByUser: boolean;
  /** Path of the project directory, with symbolic links resolved. Absent if there are no Compose files. */
  folder?: string;
}

/**
 * A managed directory on this machine. It exposes the live files of an application; access fails while the
 * files are on another node.
 */
export interface ManagedDirectorySpec {
  /** Absolute path, without symbolic links. */
  path: string;
  application: string;
}

/** An application read from Compose files, with the images that must be built before its deployment. */
export interface ComposeApplication extends Pick<ComposeInput, "kept"> {
  application: Application;
  names: NamedProject;
  /** The networks that the project defines as internal, by all their names. */
  internalNetworks: readonly string[];
  /** Names of the services whose profiles are not active. */
  inactiveServices: readonly string[];
  /**
   * The services as they were before `up --scale` was applied. Mounts are planned from these, so that scaling
   * does not change them.
   */
  unscaled?: Application["services"];
  /** How to treat orphaned services, as set by COMPOSE_REMOVE_ORPHANS or COMPOSE_IGNORE_ORPHANS. */
  orphans?: "remove" | "ignore";
  /** Notes for the user about differences from Docker Compose, in the order of the files. */
  notes: readonly Note[];
  localMounts: readonly LocalMount[];
  /** Host paths that `x-hypercore.excluded_folders` keeps from being converted to volumes. */
  excludedFolders: readonly string[];
  /** Images to build and push before the deployment. */
  builds: readonly ImageBuild[];
  /** Path of the project directory, with symbolic links resolved. */
  folder: string;
  /** The directory that `~` and `${HOME}` expand to. Absent if the Compose files use neither. */
  userHome?: string;
  /**
   * Whether the other files in the project directory belong to the project. False for a home directory or
   * /tmp.
   */
  ownsFolder: boolean;
  /** Everything that the Compose files access outside the project or application. */
  reaches: readonly ExternalAccess[];
  /**
   * The application and its volumes and networks, if the Compose files chose the application's name. If any
   * of them already exists, it may belong to someone else, so using it needs the user's consent.
   */
  ownIfNew: readonly ExternalAccess[];
  /**
   * The application and its volumes, networks and secrets, if the application's name comes from the project
   * directory's name. A workload that can rename that directory could make the project use another
   * application's resources, so in that case the user must consent to their use.
   */
  ownByDirectory: readonly ExternalAccess[];
  /**
   * Local paths that the CLI reads for the deployment, such as env files and build contexts. Includes
   * optional files that are missing.
   */
  sourcePaths: readonly ResolvedPath[];
  /** Local paths that services mount or get copies of. Empty until the mounts are planned. */
  mountedPaths: readonly ResolvedPath[];
  /** The managed directories of all applications on this machine. */
  managed: readonly ManagedDirectorySpec[];
}

/** Something outside the project or the application that Compose files use, which needs the user's consent. */
export interface ExternalAccess {
  /**
   * What is accessed:
   * - on this machine: a `file` or directory, a `variable` of the user's environment, or an option of a
   *   `build`;
   * - in the cluster: an `application`, `secret`, `volume` or `network`;
   * - on a node: a directory (`folder`), a `device`, or a `privilege` that weakens isolation;
   * - if root deploys: a `grant` (a permission such as the host network) that the application does not have
   *   yet, see agent/spec/grants.ts;
   * - if a workload could have written the Compose files: a symbolic `link` out of a writable path, or a new
   *   `mount` of a host path.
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
    | "privilege"
    | "grant";
  name: string;
  /**
   * The paths to which a host directory or device resolves on the nodes. Absent if no symbolic links are
   * involved. For the kind `file`, `name` is already the resolved path.
   */
  targets?: string[];
  /** The Compose keys or variable files that use this host path, device or other external resource. */
  usedBy: string[];
}

/** A bind mount of a file or directory that belongs to the project. */
export interface LocalMount {
  service: string;
  target: string;
  /** Absolute path of the mount's source on this machine. */
  path: string;
  isReadOnly: boolean;
  /** The source path relative to the project directory, such as `./data`, `../data` or `.`. */
  label: string;
}

/** An image to build from local files. */
export interface ImageBuild {
  /**
   * Name of the image in the builder and in the cluster. After the build, the caller sets `image_digest` in
   * the templates that use this image.
   */
  image: string;
  /** Arguments of `docker build`. The last one is the context: an absolute path or a URL. */
  arguments: readonly string[];
  /** Whether every deployment builds the image, even if it exists. Set by `pull_policy: build`. */
  isAlwaysBuilt?: true;
  /** Inline Dockerfile (`dockerfile_inline`), passed to the builder on standard input. */
  dockerfile?: string;
  /** Additional environment variables of the builder, with the build secrets that come from variable files. */
  secrets?: Readonly<Record<string, string>>;
  /** The local paths that the image builder opens. */
  inputs?: readonly BuildInput[];
}

/** A path of this machine that a builder opens. */
export interface BuildInput {
  /**
   * How the builder uses the path. It finds a `default-dockerfile` and an `ignore-file` by file name; Docker
   * prefers the first default Dockerfile, and buildah the last. A `direct` input is a local cache or an SSH
   * key or socket, which cannot be replaced with a copy.
   */
  role: "context" | "dockerfile" | "default-dockerfile" | "ignore-file" | "secret" | "direct";
  resolved: ResolvedPath;
  /** The command-line argument of the image builder in which this path appears. */
  argument?: string;
  /**
   * This path as it is spelled at the end of `argument`, the image builder's command-line argument. Absent if
   * the argument consists only of the path.
   */
  text?: string;
}

/** The application and service names of a Compose project. */
export interface ProjectOutline extends NamedProject {
  /** Whether the project may use networks of other projects. */
  sharesNetworks?: boolean;
  /**
   * Maps each name that a user may give for a service (cluster name, Compose key or `container_name`) to the
   * service's name in the cluster.
   */
  services: ReadonlyMap<string, string>;
  /** Maps each service's name in the cluster to its key in the Compose files. */
  keys?: ReadonlyMap<string, string>;
  /** Cluster names of the services whose profiles are active. Absent if there are no Compose files. */
  activeServices?: readonly string[];
  /**
   * Whether to remove or ignore deployed services that the Compose files no longer define, as set by
   * COMPOSE_REMOVE_ORPHANS or COMPOSE_IGNORE_ORPHANS.
   */
  orphans?: ComposeApplication["orphans"];
  /**
   * Path of the project directory, if the application's name was taken from the Compose files. Absent if the
   * name was chosen in another way.
   */
  namingDirectory?: string;
}
