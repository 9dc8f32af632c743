import type { ComposeFile, Scenario, Service } from "./scenario.ts";

const UP = "up -d";

/** Without one, Hypercore watches each update for some seconds. */
const healthcheck = { test: "test -e /dev/shm/pid", interval: "2s" };

const PROCESSES: Scenario = {
  name: "processes",
  steps: [
    {
      push: 1,
      files: { "app.env": "A=file\nB='two words' # comment\nC=\"line\\nbreak\"\n" },
      compose: {
        services: {
          plain: { platform: "${UNSET:-}", user: "", working_dir: "", hostname: "" },
          words: {
            command: String.raw`a "b\c \"d\"" '' e\ f '$$X;' 2>&1 | tee log`,
            env_file: "app.env",
            environment: { A: "own", EMPTY: "", NUMBER: 1.5, OF_IMAGE: null },
            user: "app",
            working_dir: "/new/folder",
            hostname: "chosen",
            probe: { PATHS: "/new" },
          },
          entry: { entrypoint: "/bin/probe own", user: "1234:50", init: true, tty: true },
          limited: {
            command: [],
            mem_limit: "64m",
            cpus: 0.5,
            pids_limit: 50,
            shm_size: "8m",
            ulimits: { nofile: { soft: 500, hard: 900 } },
            cap_drop: ["ALL"],
            cap_add: ["CHOWN"],
            security_opt: ["no-new-privileges:true"],
            read_only: true,
            sysctls: { "net.core.somaxconn": 300 },
            probe: { PATHS: "/version" },
          },
        },
      },
      command: UP,
    },
    { command: "exec -T words id" },
    { command: "exec -T limited cat /proc/sys/net/core/somaxconn /missing" },
    { crash: "plain" },
  ],
};

function shop(web: Service = {}): ComposeFile {
  return {
    services: {
      web: {
        healthcheck,
        restart: "always",
        ports: ["8080:80"],
        depends_on: ["db"],
        probe: { PORT: "80", PEERS: "db:81" },
        ...web,
      },
      db: {
        healthcheck,
        restart: "unless-stopped",
        stop_signal: "SIGUSR2",
        volumes: ["data:/data"],
        probe: {
          PORT: "81",
          START: "echo start >>/data/log; echo start >>/declared/log",
          STOP: "/data/log",
          PATHS: "/data /declared",
        },
      },
    },
    volumes: { data: {} },
  };
}

const LIFE: Scenario = {
  name: "life",
  hasVolume: true,
  ports: [8080],
  steps: [
    { push: 1, compose: shop(), command: UP },
    { compose: shop({ command: "edited" }), command: UP },
    { push: 2, command: UP },
    { crash: "db" },
    { command: "pull" },
    { command: UP },
    { command: "restart db" },
    { command: "kill db" },
    { command: "start db" },
    { command: "stop" },
    { command: "start" },
    { command: "down" },
    { command: UP },
    { command: "down -v" },
    { command: UP },
  ],
};

function single(web: Service): ComposeFile {
  return { services: { web: { healthcheck, ...web } } };
}

const TAGS: Scenario = {
  name: "tags",
  steps: [
    { push: 1, compose: single({}), command: UP },
    { push: 2, command: "up -d --pull always" },
    { push: 3, compose: single({ pull_policy: "always" }), command: UP },
    { command: UP },
    { push: 4, command: UP },
    { push: 5, compose: single({ command: "edited" }), command: UP },
    { command: "restart" },
  ],
};

function volumes(services: Record<string, Service>): ComposeFile {
  return {
    services: {
      first: { volumes: ["full:/seed", "owned:/empty", "later:/new"], probe: { PATHS: "/seed /empty" } },
      nocopy: { volumes: ["bare:/seed:nocopy"], probe: { PATHS: "/seed" } },
      ...services,
    },
    volumes: { full: {}, owned: {}, later: {}, bare: {} },
  };
}

const VOLUMES: Scenario = {
  name: "volumes",
  steps: [
    { push: 1, compose: volumes({}), command: UP },
    {
      compose: volumes({
        second: {
          volumes: ["later:/seed", {
            type: "volume",
            source: "full",
            target: "/part",
            volume: { subpath: "sub" },
          }],
          probe: { PATHS: "/seed /part" },
        },
        from: { volumes_from: ["first"], probe: { PATHS: "/seed /empty" } },
        ram: {
          tmpfs: ["/ram1", "/ram2:size=1m,mode=700,uid=1000,gid=50,exec", "/ram3:ro,size=2m", "/empty"],
          volumes: [{ type: "tmpfs", target: "/ram4", tmpfs: { size: "4m", mode: 0o770 } }],
          probe: { PATHS: "/ram1 /ram2 /ram3 /ram4 /empty" },
        },
      }),
      command: UP,
    },
  ],
};

const FILES: Scenario = {
  name: "files",
  steps: [
    {
      push: 1,
      files: {
        "site.conf": "first",
        "state.json": "first ",
        "html/index.html": "first",
        "data/row": "first ",
        "token": "secret",
        "../node/file": "first ",
        "../node/folder/row": "first",
      },
      compose: {
        services: {
          reader: {
            volumes: ["./site.conf:/site.conf:ro", "./html:/html:ro"],
            secrets: ["token"],
            configs: ["motd"],
            probe: { PATHS: "/site.conf /html /run/secrets/token" },
          },
          writer: {
            volumes: ["./state.json:/state.json", "./data:/data", "./missing:/seed"],
            probe: {
              START: "echo start >>/state.json; echo start >>/data/row",
              PATHS: "/state.json /data /seed",
            },
          },
          local: {
            volumes: ["$NODE/file:/file", "$NODE/folder:/folder:ro", "$NODE/missing/below:/seed"],
            probe: { START: "echo start >>/file", PATHS: "/file /folder /seed" },
          },
        },
        secrets: { token: { file: "token" } },
        configs: { motd: { content: "hello" } },
      },
      command: UP,
    },
    { command: "exec -T reader stat -c %u:%g,%a,%s /motd" },
    {
      files: { "site.conf": "second", "html/new.html": "second", "../node/folder/row": "second" },
      command: UP,
    },
    { command: "down -v" },
    { command: UP },
  ],
};

const NAMES: Scenario = {
  name: "names",
  ports: [8080, 8081],
  steps: [{
    push: 1,
    compose: {
      services: {
        web: {
          networks: ["front", "back"],
          ports: ["8080:80", "127.0.0.1:8081:80"],
          links: ["my_db:linked"],
          extra_hosts: ["extra:127.0.0.1"],
          probe: {
            PORT: "80",
            PEERS: "my_db:80 alias:80 named:80 chosen:80 linked:80 my_db.names_back:80 extra:80 localhost:80",
          },
        },
        my_db: {
          networks: { back: { aliases: ["alias"] } },
          container_name: "named",
          hostname: "chosen",
          probe: { PORT: "80", PEERS: "web:80 names-web-1:80" },
        },
        outer: { networks: ["front"], scale: 2, probe: { PEERS: "web:80 my_db:80" } },
      },
      networks: { front: {}, back: { internal: true } },
    },
    command: UP,
  }],
};

const MODES: Scenario = {
  name: "modes",
  ports: [8080, 8090],
  steps: [{
    push: 1,
    compose: {
      services: {
        main: { hostname: "chosen", ports: ["8080:81"], probe: { PORT: "80", PEERS: "127.0.0.1:81" } },
        sidecar: { network_mode: "service:main", probe: { PORT: "81", PEERS: "127.0.0.1:80 main:80" } },
        alone: { network_mode: "none", probe: { PORT: "80", PEERS: "localhost:80 main:80" } },
        host: { network_mode: "host", pid: "host", probe: { PORT: "8090", PEERS: "127.0.0.1:8080" } },
        privileged: { privileged: true },
      },
    },
    command: UP,
  }],
};

const JOBS: Scenario = {
  name: "jobs",
  steps: [
    {
      push: 1,
      compose: {
        services: {
          job: {
            entrypoint: ["sh", "-c", "echo result >/report; echo run >>/data/runs; ln -sfn /data /link"],
            volumes: ["data:/data"],
          },
          web: {
            depends_on: { job: { condition: "service_completed_successfully" } },
            volumes: ["data:/data:ro"],
            probe: { PATHS: "/data" },
          },
        },
        volumes: { data: {} },
      },
      command: UP,
    },
    { command: "cp job:/report $COPY" },
    { command: "cp job:/link/runs $COPY" },
    { command: "run --rm -T --no-deps --entrypoint cat web /data/runs" },
    { command: UP },
  ],
};

/** The scenarios whose results on Docker are in recorded/. */
export const SCENARIOS: readonly Scenario[] = [PROCESSES, LIFE, TAGS, VOLUMES, FILES, NAMES, MODES, JOBS];
