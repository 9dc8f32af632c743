import assert from "node:assert/strict";
import { readFiles, type TestFiles } from "./testing.ts";
import type { ComposeInput } from "./types.ts";

// All results are those of compose-go 2.16.1.

/** Reads files, and returns the fields of each service that differ from the defaults. */
async function servicesOf(files: TestFiles, input: Partial<ComposeInput> = {}) {
  const { application } = await readFiles(files, input);
  return Object.fromEntries(application.services.map(({ name, template, dependsOn }) => {
    const { imageRef, env, args, publish, mounts, health } = template;
    const fields = {
      image: imageRef,
      env: env.toSorted().join(" "),
      command: args.join(" "),
      ports: publish.map(({ hostPort, port }) => `${hostPort}:${port}`).sort().join(" "),
      volumes: mounts.map(({ source, target }) => `${source}:${target}`).join(" "),
      dependsOn: dependsOn.map(({ service, condition }) => `${service} ${condition}`).join(", "),
      health: health?.test.join(" ") ?? "",
    };
    return [name, Object.fromEntries(Object.entries(fields).filter(([, value]) => value !== ""))];
  }));
}

Deno.test("an override file is merged by the rules of Compose", async () => {
  const base = `
services:
  web:
    image: a:1
    command: [one, two]
    environment: [A=1, B=2]
    ports: ["8080:80", "9000:9000"]
    volumes: ["data:/data", "other:/other:ro"]
    depends_on: [db]
    healthcheck: {test: [CMD, a, b], interval: 10s}
  db: {image: db}
volumes: {data: , other: , new: }
`;
  const override = `
services:
  web:
    image: a:2
    command: three
    environment: {B: 3, C: 4}
    ports: ["8080:80", "8081:80"]
    volumes: ["new:/data", "data:/moved"]
    depends_on: {cache: {condition: service_healthy}}
    healthcheck: {test: c d}
  cache: {image: cache}
`;
  const { web } = await servicesOf({ "compose.yaml": base, "compose.override.yaml": override });
  assert.deepEqual(web, {
    image: "a:2",
    env: "A=1 B=3 C=4",
    command: "three",
    ports: "8080:80 8081:80 9000:9000",
    volumes: "shop_new:/data shop_other:/other shop_data:/moved",
    dependsOn: "db started, cache healthy",
    health: "CMD-SHELL c d",
  });
});

Deno.test("an empty value in an override file restores the default", async () => {
  const web = "image: a, command: x, environment: {TAG: base, B: 2}, healthcheck: {test: t, interval: 1m}";
  const { application } = await readFiles(
    {
      "compose.yaml": `services: {web: {${web}}}`,
      "compose.override.yaml": "services: {web: {command: , environment: [TAG], healthcheck: {test: }}}",
    },
    { environment: { TAG: "mine" } },
  );
  const { args, env, health } = application.services[0].template;
  assert.deepEqual([args, env, health!.test], [[], ["TAG=mine", "B=2"], []]);
});

Deno.test("!reset removes what earlier files say, and !override replaces it", async () => {
  const base = `
services:
  web: {image: a, ports: ["8080:80"], environment: {A: 1, B: 2}, command: x, depends_on: [db]}
  db: {image: db}
  old: {image: old}
`;
  const override = `
services:
  web:
    ports: !override ["9090:80"]
    environment: {A: !reset null}
    command: !reset null
    depends_on: !reset []
  old: !reset null
`;
  assert.deepEqual(
    await servicesOf({ "a.yaml": base, "b.yaml": override }, { files: ["a.yaml", "b.yaml"] }),
    {
      web: { image: "a", env: "B=2", ports: "9090:80" },
      db: { image: "db" },
    },
  );
});

Deno.test("services extend others of the same or another file", async () => {
  const services = await servicesOf({
    "compose.yaml": `
x-common: &common
  restart: always
  environment: &env {LOG: info}
services:
  base: {<<: *common, image: base, command: serve, volumes: ["one:/a"]}
  web: {extends: base, environment: {PORT: 80}, volumes: ["two:/b"]}
  worker: {extends: {service: web}, command: work, environment: {<<: *env, LOG: debug}}
  far: {extends: {file: sub/base.yaml, service: thing}, environment: {X: mine}}
volumes: {one: , two: }
`,
    "sub/base.yaml": `
services:
  thing: {extends: parent, image: "thing:\${TAG}", env_file: thing.env, volumes: ["./local:/local"]}
  parent: {image: parent, environment: {X: 1, Y: 2}}
`,
    "sub/thing.env": "FROM_FILE=1\nX=file\n",
    "sub/.env": "TAG=6",
    ".env": "TAG=5",
  });
  assert.deepEqual(services, {
    base: { image: "base", env: "LOG=info", command: "serve", volumes: "shop_one:/a" },
    web: { image: "base", env: "LOG=info PORT=80", command: "serve", volumes: "shop_one:/a shop_two:/b" },
    worker: { image: "base", env: "LOG=debug PORT=80", command: "work", volumes: "shop_one:/a shop_two:/b" },
    far: { image: "thing:5", env: "FROM_FILE=1 X=mine Y=2", volumes: "shop.sub.local:/local" },
  });
});

Deno.test("included files have their own directory and variables", async () => {
  const files = {
    "compose.yaml": `
include:
  - infra/compose.yaml
  - {path: [other/a.yaml, other/b.yaml], env_file: other/my.env}
services:
  web: {image: "web:\${TAG}", depends_on: [db]}
`,
    "infra/compose.yaml": `services: {db: {image: "db:\${TAG}", command: "\${ONLY:-none}"}}`,
    "infra/.env": "TAG=9\nONLY=infra",
    "other/a.yaml": `services: {o: {image: "o:\${V}", command: a, environment: {A: a}}}`,
    "other/b.yaml": `services: {o: {command: b, environment: {B: "\${TAG}"}}}`,
    "other/my.env": "V=3\nTAG=8",
    ".env": "TAG=5",
  };
  assert.deepEqual(await servicesOf(files), {
    web: { image: "web:5", dependsOn: "db started" },
    db: { image: "db:5", command: "infra" },
    o: { image: "o:3", command: "b", env: "A=a B=5" },
  });
});

Deno.test("a file overrides and extends the services that it includes", async () => {
  const { db, copy } = await servicesOf({
    "compose.yaml": `
include: [db/compose.yaml, late.yaml]
services:
  db: {environment: {B: main}, env_file: my.env, ports: !reset [], command: !override [main]}
  copy: {extends: db, image: copy}
`,
    "db/compose.yaml": `
name: other
services:
  db: {image: db, environment: {A: db, B: db}, env_file: my.env, ports: ["1:1"], volumes: ["./data:/data"]}
`,
    "late.yaml": `services: {db: {image: late, environment: {L: late}, ports: ["2:2"]}}`,
    "db/my.env": "INNER=1",
    "my.env": "OUTER=1",
  });
  const env = "A=db B=main INNER=1 L=late OUTER=1";
  assert.deepEqual(db, { image: "db", env, command: "main", volumes: "shop.db.data:/data" });
  assert.deepEqual(copy, { ...db, image: "copy" });
});

Deno.test("the default context of a build is the directory of the project that defines it", async () => {
  const { builds } = await readFiles({
    "compose.yaml": `
include: [db/compose.yaml]
services:
  db: {build: {args: [A=1]}}
  web: {extends: {file: db/base.yaml, service: db}}
  other: {image: a, extends: {file: db/base.yaml, service: empty}}
`,
    "db/compose.yaml": "services: {db: {build: {target: one}}}",
    "db/base.yaml": "services: {db: {build: {target: one}}, empty: }",
  });
  assert.deepEqual(builds.map((build) => build.arguments.at(-1)!.replace(/.*\/shop/, ".")), ["./db", "."]);
});

Deno.test("a variable without a value takes it from the .env of its included project", async () => {
  const { db } = await servicesOf({
    "compose.yaml": "include: [db/compose.yaml]",
    "db/compose.yaml": "services: {db: {image: db, environment: [A], env_file: my.env}}",
    "db/.env": "A=inner",
    "db/my.env": "B=$A",
  });
  assert.equal(db.env, "A=inner B=inner");
});

Deno.test("a build gets arguments and secrets from .env, and SSH keys from beside its file", async () => {
  const { builds: [build] } = await readFiles(
    {
      "compose.yaml": `
services: {a: {build: {args: [FILE, SHELL], secrets: [token], ssh: {default: , key: id}}}}
secrets: {token: {environment: TOKEN}}
`,
      ".env": "FILE=1\nSHELL=1\nTOKEN=hidden",
    },
    { environment: { SHELL: "2" } },
  );
  const folder = build.arguments.at(-1);
  assert.equal(
    build.arguments.slice(0, -3).join(" "),
    "--build-arg FILE=1 --build-arg SHELL --secret id=token,env=HYPERCORE_BUILD_SECRET_0 " +
      `--ssh default --ssh key=${folder}/id`,
  );
  assert.deepEqual(build.secrets, { HYPERCORE_BUILD_SECRET_0: "hidden" });
});

Deno.test("!reset applies to the extended service and to earlier files, and is not inherited", async () => {
  const services = await servicesOf({
    "compose.yaml": "services: {a: {image: a, command: first}, b: {image: b, command: kept}}",
    "compose.override.yaml": `
services:
  base: {image: base, command: base}
  a: {extends: base, command: !reset null}
  b: {extends: a}
`,
  });
  assert.deepEqual([services.a.command, services.b.command], [undefined, "kept"]);
});

Deno.test("an override may use another form of a key than the file before it", async () => {
  const { application: { services: [{ dependsOn, template }] } } = await readFiles({
    "compose.yaml": `
services:
  web:
    image: a
    depends_on: {db: {condition: service_healthy, required: false, restart: true}}
    devices: ["/dev/a:/dev/x"]
    volumes: ["data:/data"]
  db: {image: db}
networks: {default: {labels: {a: b}}}
volumes: {data: {labels: [a=b]}}
`,
    "compose.override.yaml": `
services: {web: {depends_on: [db], devices: [{source: /dev/b, target: /dev/x}]}}
networks: {default: {labels: [c=d]}}
volumes: {data: {labels: {c: d}}}
`,
  });
  const [{ condition, optional, restart }] = dependsOn;
  assert.deepEqual([condition, optional, restart], ["started", false, true]);
  assert.match(template.devices.join(), /^\/dev\/b:\/dev\/x[^,]*$/);
});

Deno.test("a service restarts with those that it links to, or whose network it joins", async () => {
  const { application } = await readFiles({
    "compose.yaml": `
services:
  db: {image: a, volumes: [/data]}
  linked: {image: a, links: ["db:alias"]}
  joined: {image: a, network_mode: "service:db"}
  mounting: {image: a, volumes_from: [db]}
  explicit: {image: a, links: [db], depends_on: [db]}
`,
  });
  const restarted = application.services.filter(({ dependsOn }) => dependsOn.some(({ restart }) => restart));
  assert.deepEqual(restarted.map(({ name }) => name), ["linked", "joined"]);
});

Deno.test("the .env beside the file that COMPOSE_FILE names sets the remaining variables", async () => {
  const { a } = await servicesOf({
    ".env": "COMPOSE_FILE=live/compose.yaml\nA=outer",
    "live/.env": "A=inner\nB=inner",
    "live/compose.yaml": "services: {a: {image: $A-$B}}",
  });
  assert.equal(a.image, "outer-inner");
});

Deno.test("each variable of Compose that has no effect gets a note", async () => {
  const { noteTexts } = await readFiles(
    { "compose.yaml": "services: {a: {image: a}}", ".env": "COMPOSE_ENV_FILES=x\nCOMPOSE_COMPATIBILITY=1" },
    {
      environment: {
        COMPOSE_PARALLEL_LIMIT: "1",
        COMPOSE_MENU: "",
        COMPOSE_PROFILES: "a",
        COMPOSE_MINE: "1",
      },
    },
  );
  assert.deepEqual(
    noteTexts.flatMap((text) => /^(\w+) has no effect/.exec(text)?.[1] ?? []),
    ["COMPOSE_COMPATIBILITY", "COMPOSE_PARALLEL_LIMIT", "COMPOSE_ENV_FILES"],
  );
});

Deno.test("files, name and profiles can come from variables", async () => {
  const text =
    "services: {a: {image: $COMPOSE_PROJECT_NAME, profiles: []}, b: {image: b, profiles: [debug]}}";
  const { application } = await readFiles({
    "dev.yaml": text,
    ".env": "COMPOSE_FILE=dev.yaml\nCOMPOSE_PROFILES=x, debug\nCOMPOSE_PROJECT_NAME=named",
  });
  assert.equal(application.name, "named");
  assert.deepEqual(application.services.map(({ template }) => template.imageRef), ["named", "b"]);
  const own = await readFiles({ "compose.yaml": `name: my_app\n${text}` });
  assert.deepEqual(
    [own.application.name, own.application.services[0].template.imageRef],
    ["my-app", "my_app"],
  );
});

Deno.test("environment variables come from files, then from the service", async () => {
  const { a } = await servicesOf(
    {
      "compose.yaml": `
services:
  a:
    image: x
    env_file: [one.env, {path: two.env}, {path: missing.env, required: false}, {path: raw.env, format: raw}]
    environment: [HOST, NOT_SET, F=5, H=6]
`,
      "one.env": 'A=file\nB=$A-${C:-c}\nD="x y" # c\nF=1\nG=1\n',
      "two.env": "D=two\nE=$D$G$H\n",
      "raw.env": 'R="quoted" # text\nS=$HOST\n',
    },
    { environment: { HOST: "h" } },
  );
  assert.equal(a.env, 'A=file B=file-c D=two E=two16 F=5 G=1 H=6 HOST=h R="quoted" # text S=$HOST');
});
