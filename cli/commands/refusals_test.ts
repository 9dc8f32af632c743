import assert from "node:assert/strict";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { fake } from "../../tests/support/fake.ts";
import type { Io } from "../io.ts";
import { runCli } from "../testing/run_cli.ts";
import { buildProgram } from "./mod.ts";
import { commandRefusal, flagRefusal } from "./refusals.ts";

/** The flags of Docker Compose 2.26 and 5.5, also hidden ones, as `[SHORT,]LONG`. Those with `=` take a value. */
const FLAGS = {
  hypercore: `all-resources ansi= compatibility dry-run env-file= f,file= insecure-registry= no-ansi parallel=
    profile= progress= project-directory= p,project-name= verbose v,version workdir=`,
  attach: `detach-keys= index= no-stdin sig-proxy`,
  build: `build-arg= builder= check compress force-rm m,memory= no-cache no-rm parallel print progress=
    provenance= pull push q,quiet sbom= ssh= with-dependencies`,
  config:
    `environment format= hash= images lock-image-digests models networks no-consistency no-env-resolution
    no-interpolate no-normalize no-path-resolution o,output= profiles q,quiet resolve-image-digests
    services variables volumes`,
  cp: `all a,archive L,follow-link index=`,
  down: `remove-orphans rmi= t,timeout= v,volumes`,
  events: `json since= until=`,
  exec: `d,detach e,env= index= i,interactive T,no-tty privileged t,tty u,user= w,workdir= no-TTY`,
  kill: `remove-orphans s,signal=`,
  logs: `f,follow index= no-color no-log-prefix since= n,tail= t,timestamps until=`,
  ls: `a,all filter= format= q,quiet`,
  ps: `a,all filter= format= no-trunc orphans q,quiet services status=`,
  pull: `ignore-buildable ignore-pull-failures include-deps no-parallel parallel policy= q,quiet`,
  restart: `no-deps t,timeout=`,
  rm: `a,all f,force s,stop v,volumes`,
  run: `build cap-add= cap-drop= d,detach entrypoint= e,env= env-from-file= i,interactive l,label= name=
    no-deps T,no-tty p,publish= pull= q,quiet quiet-build quiet-pull remove-orphans rm P,service-ports
    t,tty use-aliases u,user= v,volume= w,workdir= no-TTY`,
  scale: `no-deps`,
  start: `wait wait-timeout=`,
  stats: `a,all format= no-stream no-trunc`,
  stop: `t,timeout=`,
  up: `abort-on-container-exit abort-on-container-failure always-recreate-deps attach= attach-dependencies
    build d,detach exit-code-from= force-recreate menu no-attach= no-build no-color no-deps
    no-log-prefix no-recreate no-start pull= quiet-build quiet-pull remove-orphans V,renew-anon-volumes
    scale= t,timeout= timestamps wait wait-timeout= w,watch y,yes`,
  version: `f,format= short`,
};
const OTHER_COMMANDS =
  "alpha bridge commit convert create export images pause port publish push top unpause volumes wait watch";

const program: CommandUnknownOpts = buildProgram(fake<Io>({}), () => {});

function commandOf(name: string): CommandUnknownOpts | undefined {
  return [program, ...program.commands].find((each) => [each.name(), ...each.aliases()].includes(name));
}

/** Returns what is wrong with our handling of a flag of Compose. */
function problemsOf(name: string, flag: string): string[] {
  const [, short, long, equals] = /^(?:(\w),)?(.+?)(=?)$/.exec(flag)!;
  return [`--${long}`, ...short ? [`-${short}`] : []].flatMap((word) => {
    const option = commandOf(name)!.options.find((each) => [each.long, each.short].includes(word));
    const isRefused = flagRefusal([name], word) !== undefined;
    if (option === undefined) return isRefused ? [] : `${name} ${word} is unknown`;
    if (isRefused && long !== "dry-run") return `${name} ${word} has a needless refusal`;
    const isSame = option.long === `--${long}` || option.description.endsWith(`also --${long}`);
    return isSame && (option.required || option.optional) === (equals !== "")
      ? []
      : `${name} ${word} means ${option.flags}`;
  });
}

Deno.test("each flag of Compose has its form here, or is refused", () => {
  const problems = Object.entries(FLAGS).flatMap(([name, flags]) =>
    [...flags.split(/\s+/), "dry-run"].flatMap((flag) => problemsOf(name, flag))
  );
  assert.deepEqual(problems, []);
});

Deno.test("the other commands of Compose are refused, and mean nothing else", () => {
  assert.deepEqual(OTHER_COMMANDS.split(" ").filter((name) => commandOf(name) || !commandRefusal(name)), []);
});

Deno.test("a refusal is a usage error that says what to do instead", async () => {
  for (
    const [line, message] of [
      ["top web", /^hypercore: Compose's command "top" is not supported: use "hypercore exec/],
      ["--dry-run down", /--dry-run is not supported here: "hypercore up --dry-run"/],
      ["logs --index=2 web", /--index is not supported here: write SERVICE\.N/],
      ["rm -fav web", /-a is not supported here/],
      ["rollback shop 1 --grant earlier-image", /--grant is not supported here: use --yes/],
      ["ps --all=false", /--all takes no value/],
      ["ps --format {{.Name}}", /Allowed choices are table, json/],
      ["ps --status up", /--status: it must be one of created, /],
    ] as const
  ) {
    const { code, err } = await runCli(line.split(" "));
    assert.equal(code, 2, line);
    assert.match(err, message);
  }
});
