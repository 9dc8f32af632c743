/**
 * What `--help` and the command reference say about a command after its options. The keys are the words that
 * select the command, and each value is a list of paragraphs.
 */
export const DETAILS: Readonly<Record<string, readonly string[]>> = {
  "agent": [
    "Each option can also be set as `HYPERCORE_<FLAG>`, such as HYPERCORE_DATA_DIR, or in the file given by --config.",
    "An agent does not pass HYPERCORE_JOIN_TOKEN to the programs that it starts. A new node that has the variable " +
    "but no address to join is rejected. A node that has already joined no longer uses the token.",
  ],
  "apps": [
    "The first lines say whether everything is running, whether data was lost, how old the last backup is, and " +
    "what is wrong now. Without an application's name, those lines go to standard error.",
  ],
  "backup": [
    "The commands for an application's backups also work while it is down. If the application is named like a " +
    "subcommand, use `backup create NAME`.",
  ],
  "backup create": [
    "After the backup, the command exits with 1 if a writable bind mount is neither saved nor excluded. --json " +
    "lists such mounts as `unprotectedPaths`.",
  ],
  "backup list": ["For files, --json prints one object per line."],
  "backup offsite backup": [
    "After the backup, the command exits with 1 if a writable bind mount of a service is neither saved nor excluded.",
  ],
  "backup offsite status": ["It also fails if the backups leave out a path to which a service writes."],
  "backup restore": [
    "Deleted volumes are created again. The exit code is 1 if a volume is missing or unreadable, or if a service " +
    "does not work after its restart.",
  ],
  "checkout": [
    "The command needs the role admin. When root runs it on a node, that node becomes the application's home " +
    "node. Without a directory, root at a terminal of another node is offered the project's present path.",
  ],
  "cp": [
    "With --at, name a file of a managed directory by its path, as in `cp --at yesterday ./.env .`. While its " +
    "home node is down, give the absolute path on another node. If the target is the file's own path, the file " +
    "gets the owner and permissions that it had, and the present file is kept as `.env.~1~`. Any other existing " +
    "target, and an existing directory, is rejected.",
  ],
  "down": [
    "In the project's directory, the services of inactive profiles are kept.",
    "The exit code is 1, also when you repeat the command, as long as a replica may still run on an unreachable " +
    "node. That node stops the replica as soon as it is back.",
  ],
  "image": [
    "`list`, `pull` and `remove` apply to the node that you are connected to. All nodes can use an image from " +
    "`load` or `push`. `push` also reads from Buildah.",
  ],
  "install": [
    "--join also takes the token from HYPERCORE_JOIN_TOKEN. It stores the token and the address in " +
    "/etc/default/hypercore, which only root can read.",
  ],
  "kill": ["A killed workload keeps its files, and `start` starts it again."],
  "move": [
    "The workload gets a new container. The old node keeps the old container's files for a day, in a snapshot. To " +
    "mount it at /mnt, run `ctr -a /var/lib/hypercore/containerd.sock -n vistara snapshots mounts /mnt SNAPSHOT | sh` " +
    "there as root, and `umount /mnt` afterwards. The move's plan and `hypercore events -A --since 1d --until 0s` " +
    "name the snapshot. `hypercore node info` shows the node's socket and namespace.",
  ],
  "node allow": [
    "The command needs root. The permissions for Docker's socket and for a network share need a running agent, " +
    "on any node. `project:/PATH` protects a project's directory.",
  ],
  "node disallow": [
    "The command needs root. Without `app:NAME:`, it withdraws the permission from all applications.",
  ],
  "node drain": [
    "The command waits for workloads that have a time to live and no volume, which do not move. The drain continues " +
    "if you interrupt the command.",
  ],
  "node forget-disk": ["The command needs root."],
  "port-forward": [
    "The connections are TCP, and go through the API. The workload must not listen only on its loopback address.",
  ],
  "proof verify": ["If a file's name has no dot or slash, give it with --file."],
  "remove": [
    "A removed service returns with the next `up`. A schedule is removed with its runs.",
    "--purge lists what it will delete, and asks once. If it is interrupted, run it again. It needs the role " +
    "admin, and a majority of the nodes, because it must know what else uses the data. It withdraws the " +
    "application's grants on every node. If the application has a home node, its name stays reserved for root " +
    "until root runs the purge. A purge deletes:",
    [
      "- Volumes, also unused and set-aside ones, with their copies and backups. A volume stays if it is " +
      "external, or if another application (even one that is down), a workload or a schedule uses it.",
      "- Managed directories, if root runs it on the home node. A directory stays if another application or a " +
      "Docker container mounts a path in it, or if it contains another application's project.",
      "- The application's builds on all nodes, and secrets whose names begin with `APP_` or `APP.`, unless " +
      "something else uses them.",
      "- Schedules that use volumes, networks or secrets with such names, and none with other names.",
      "- Old directories from before the migration, if root runs it on their node. A directory stays if a " +
      "container mounts it, or if a process is working in it.",
      "- The project's containers and volumes in Docker, if root runs it on their node. They stay if Docker has " +
      "run the project since the migration, or if the Docker block was removed. A volume also stays if it is " +
      "shared, was not migrated, or has changed since the migration.",
    ].join("\n"),
    "Plain directories, other images, tokens and each node's permissions from `node allow` stay. The audit log " +
    "and past events still name the application. After --offsite, the offsite backups remain usable for all " +
    "other applications.",
    "A purge exits with 1 while a node is unreachable, or if a part needs root on another node or was last " +
    "mounted by another application. It then names each remaining part, and the command that deletes it.",
  ],
  "restart": ["When root runs the command, it also follows bind-mounted symbolic links that have changed."],
  "run": ["For a service, root on a node can also mount a relative path, as in `--volume ./PATH:PATH`."],
  "spawn": [
    "--volume takes the options `ro` and `nocopy`, and for mirrors `copies=N`, `min_copies=N`, `size=SIZE` and " +
    "`snapshots=true`. --mount takes `readonly`, `pinned`, `size`, `tmpfs-mode`, `volume-subpath`, " +
    "`volume-nocopy` and `bind-propagation`. The file of a --secret takes `,uid=ID,gid=ID,mode=0400`.",
    "--sysctl accepts `net.*`, `fs.mqueue.*`, `kernel.msg*`, `kernel.sem` and `kernel.shm*`.",
  ],
  "stop": [
    "The replicas of a service keep their files. A schedule is removed with its runs, and a pool with its sandboxes.",
  ],
  "up": [
    "The cluster performs the rollout, so it continues if you interrupt the command. If --from-docker is " +
    "interrupted, run it again.",
    "Some options last beyond this command. --backup stays on even after `down` and `up`. --min-copies lasts " +
    "until you pass --copies without it. The choice of --trust-tokens is remembered, and only root can change it.",
    "--yes also lets --scale and start-first add a second writer to a service's data. --grant allows its access " +
    "even if a workload could have modified the project's files.",
    "An earlier image starts on data that a later image has run on only with --grant earlier-image, not with --yes.",
    "Without --verbose, at most five new notes are printed. Warnings from an earlier successful deploy are only " +
    "counted, unless something is broken.",
  ],
  "update": [
    "A standalone workload becomes an application. A Compose file still names the old image afterwards. So " +
    "`run` at a terminal, and `up` by root on a node, ask before they use the old image, even with --yes.",
  ],
  "volume": [
    "A managed directory is named by its path, such as `.` or `/srv/uploads`, and the commands show that path. " +
    "--json has the volume's name, which works too.",
  ],
  "volume compare": ["The command fails if the copies differ."],
  "volume remove": [
    "Only unused volumes can be deleted. A managed directory must be empty, and becomes a plain directory. On " +
    "a former home node, the command only removes the mount that no longer works.",
  ],
};
