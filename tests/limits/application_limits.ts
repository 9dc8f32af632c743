/** The limits of an application, of its Compose files, and of a request to the API. */

import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { gzipSync } from "node:zlib";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import { encodeEnvelope } from "@connectrpc/connect/protocol";
import { MAX_MESSAGE_BYTES, MAX_REQUEST_OBJECTS, MAX_REQUEST_VALUES } from "../../agent/api/call_limits.ts";
import { MAX_BODY_BYTES } from "../../agent/api/http/route.ts";
import { MAX_VALUE_BYTES } from "../../agent/cluster/records/core/limits.ts";
import * as apps from "../../agent/apps/core/limits.ts";
import { MAX_BACKUP_VOLUMES } from "../../agent/spec/backup_plan.ts";
import { MAX_REPLICAS } from "../../agent/spec/limits.ts";
import * as compose from "../../cli/compose/limits.ts";
import { MAX_JSON_DEPTH } from "../../runtime/lib/json.ts";
import { SEARCH_MS } from "../../runtime/volumes/file_mark.ts";
import { deployments, type Input, type Limit, service, times } from "./limit.ts";

const DEPLOY = "/hypercore.v1.AppService/Deploy";
const WEB = "services:\n  web:\n    image: web:1\n";
const utf8 = new TextEncoder();

/** Returns `up` and its dry run in a project. */
function up(yaml: string, others: Record<string, string> = {}): Input[] {
  return [["up", "--dry-run"], ["up"]].map((args) => ({ args, files: { "compose.yaml": yaml, ...others } }));
}

/** Returns `up` for a service with these configs. */
function withConfigs(contents: string[]): Input[] {
  const files = Object.fromEntries(contents.map((content, at) => [`c${at}`, content]));
  const names = Object.keys(files);
  const configs = Object.fromEntries(names.map((name) => [name, { file: name }]));
  const services = Object.fromEntries(names.map((name) => [name, { image: "web:1", configs: [name] }]));
  return up(JSON.stringify({ services, configs }), files);
}

function json(path: string, text: string): Input {
  return { path, type: "application/json", bytes: utf8.encode(text) };
}

/** Returns a deployment of empty services in each encoding that the API reads. */
function emptyServices(count: number): Input[] {
  const application = new Uint8Array(2 * count).map((_, at) => at % 2 === 0 ? 0x12 : 0);
  const binary = new BinaryWriter().tag(1, WireType.LengthDelimited).bytes(application).finish();
  const text = `{"application":{"services":[${"{},".repeat(count - 1)}{}]}}`;
  const enveloped = (type: string, data: Uint8Array, encoding?: string): Input => {
    const bytes = new Uint8Array(encoding ? encodeEnvelope(1, gzipSync(data)) : encodeEnvelope(0, data));
    return { path: DEPLOY, type, bytes, encoding };
  };
  return [
    json(DEPLOY, text),
    enveloped("application/connect+json", utf8.encode(text)),
    enveloped("application/connect+proto", binary),
    enveloped("application/connect+proto", binary, "gzip"),
    enveloped("application/grpc-web+proto", binary),
  ];
}

export const APPLICATION_LIMITS: Limit[] = [
  {
    what: "services",
    value: apps.MAX_SERVICES,
    inputs: (size) => deployments({ services: times(size, (at) => service(`s${at}`)) }),
  },
  {
    what: "replicas of a service",
    value: MAX_REPLICAS,
    inputs: (size) => up(`${WEB}    deploy: {replicas: ${size}}\n`),
  },
  {
    what: "replicas of all services",
    value: apps.MAX_APP_REPLICAS,
    inputs: (size) =>
      deployments({ services: times(16, (at) => ({ ...service(`s${at}`), replicas: size / 16 })) }),
  },
  {
    what: "definitions of all services; a variable that several share counts once",
    value: MAX_VALUE_BYTES,
    unit: "bytes",
    // The request's own limit is lower than ten times this one, so the input stays just below it.
    inputs: () =>
      deployments({
        services: times(40, (at) => service(`s${at}`, { env: [`V${at}=${"x".repeat(100_000)}`] })),
      }),
    error: /limit is 512 KiB/,
  },
  {
    what: "volumes that one node backs up together",
    value: MAX_BACKUP_VOLUMES,
    inputs: (size) => {
      const mounts = (at: number) =>
        times(size / 10, (each) => ({ type: "volume", source: `shop_v${at}-${each}`, target: `/v${each}` }));
      return deployments({
        services: times(10, (at) => service(`s${at}`, { backup: {}, mounts: mounts(at) })),
      });
    },
  },
  {
    what: "configs, secrets from files, and copied paths",
    value: apps.MAX_CONTENTS,
    inputs: (size) => {
      const contents = times(size, (at) => ({
        digest: createHash("sha256").update(`${at}`).digest("hex").slice(0, 32),
        data: Buffer.from(`${at}`).toString("base64"),
      }));
      return deployments({ services: [service("web")], contents });
    },
  },
  {
    what: "size of one of them",
    value: apps.MAX_CONTENT_BYTES,
    unit: "bytes",
    inputs: (size) => withConfigs(["x".repeat(size)]),
  },
  {
    what: "size of all of them",
    value: compose.MAX_CONTENTS_BYTES,
    isCostly: true,
    unit: "bytes",
    inputs: (size) => withConfigs(times(64, (at) => `${at}`.padEnd(size / 64))),
  },
  {
    what: "a Compose file, `.env` or an `env_file`",
    value: compose.MAX_FILE_BYTES,
    unit: "bytes",
    inputs: (size) => [...up(WEB + "#\n".repeat(size / 2)), ...up(WEB, { ".env": "#\n".repeat(size / 2) })],
  },
  {
    what: "Compose files, with `include` and `extends`",
    value: compose.MAX_FILES,
    isCostly: true,
    inputs: (size) => {
      const files = Object.fromEntries(
        times(size, (at) => [`f${at}.yaml`, `services: {s${at}: {image: web}}`]),
      );
      return up(JSON.stringify({ include: Object.keys(files) }), files);
    },
  },
  {
    what: "services that extend each other in a row",
    value: compose.MAX_EXTENSIONS,
    inputs: (size) =>
      up(
        `services:\n${
          times(size, (at) => `  s${at}: {extends: s${at + 1}}\n`).join("")
        }  s${size}: {image: web}\n`,
      ),
  },
  {
    what: "values in a Compose file, after its aliases are expanded",
    value: compose.MAX_VALUES,
    isCostly: true,
    inputs: (size) => up(`x-a: &a [${"1,".repeat(size / 50)}]\n${WEB}    command: [${"*a,".repeat(50)}]\n`),
  },
  {
    what: "levels of nesting in a Compose file",
    value: compose.MAX_DEPTH,
    inputs: (size) => up(`${WEB}    command: ${"[".repeat(size)}${"]".repeat(size)}\n`),
  },
  {
    what: "characters of the Compose files, after their variables are replaced",
    value: compose.MAX_EXPANDED_LENGTH,
    inputs: (size) =>
      up(`${WEB}    command: [${'"$A",'.repeat(size / 131_072)}]\n`, { ".env": `A=${"x".repeat(131_072)}` }),
  },
  { what: "search for changed files after a failed update", value: SEARCH_MS, unit: "ms" },
];

export const REQUEST_LIMITS: Limit[] = [
  {
    what: "size of a request",
    value: MAX_MESSAGE_BYTES,
    isCostly: true,
    unit: "bytes",
    inputs: (size) => [{
      path: "/cluster.services.api.ClusterService/Spawn",
      type: "application/proto",
      bytes: new Uint8Array(gzipSync(new Uint8Array(size))),
      encoding: "gzip",
    }, json(DEPLOY, " ".repeat(size))],
  },
  {
    what: "objects in a request",
    value: MAX_REQUEST_OBJECTS,
    inputs: (size) => [...emptyServices(size), ...emptyServices(1_300_000)],
  },
  {
    what: "values in a request",
    value: MAX_REQUEST_VALUES,
    // Each value takes two bytes, so the request's size allows only eight times this limit.
    inputs: (size) => [json(DEPLOY, `[${"0,".repeat(Math.min(size, 2_000_000))}0]`)],
  },
  {
    what: "levels of nesting in a request",
    value: MAX_JSON_DEPTH,
    inputs: (size) => [json(DEPLOY, "[".repeat(size) + "]".repeat(size))],
  },
  {
    what: "body of `POST /spawn`",
    value: MAX_BODY_BYTES,
    isCostly: true,
    unit: "bytes",
    inputs: (size) => [json("/spawn", " ".repeat(size))],
  },
];
