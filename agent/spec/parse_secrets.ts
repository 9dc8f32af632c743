import type { Message } from "@bufbuild/protobuf";
import type { ContentFile, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { targetProblem } from "../../runtime/volumes/targets.ts";
import { isSecretName, SECRET_NAME_RULE, secretNameOf } from "../secrets/secret_records.ts";
import type { FileSource, SecretSources } from "../secrets/workload_secrets.ts";
import { invalid } from "./invalid.ts";
import { MAX_FILES } from "./limits.ts";
import { parseEnv } from "./container_options.ts";

/** Key of a record with the content of an application's file. */
const CONTENT = /^content\/[a-z0-9][a-z0-9-]{0,62}\/[0-9a-f]{32}$/;
/** Maximum user or group id. The next value is reserved, because chown(2) interprets it as -1 ("no change"). */
const MAX_ID = 0xfffffffe;
const [FILE_MODE, DIRECTORY_MODE] = [0o444, 0o555];

/** Fields of a request with secrets and file contents. */
interface SecretFields extends Pick<VmSpawnRequest, "secretEnv" | "env" | "mounts"> {
  files: readonly Omit<ContentFile, keyof Message>[];
}

/** Validates the secrets and file contents that a request uses. Throws `invalid`. */
export function parseSecrets({ files, secretEnv, env, mounts }: SecretFields): SecretSources {
  if (files.length > MAX_FILES) throw invalid("files", String(files.length), `at most ${MAX_FILES} files`);
  const targets = new Set(mounts.map(({ target }) => target));
  const variables = Object.keys(secretEnv);
  parseEnv([...env, ...variables.map((variable) => `${variable}=`)]);
  for (const name of Object.values(secretEnv)) {
    if (!isSecretName(name)) throw invalid("secret_env", name, SECRET_NAME_RULE);
  }
  return {
    secretEnv: { ...secretEnv },
    files: files.map(({ record, target, uid, gid, mode, isDirectory }): FileSource => {
      if (!isSecretName(secretNameOf(record) ?? "") && !CONTENT.test(record)) {
        throw invalid("files", record, `it is no secret or content; ${SECRET_NAME_RULE}`);
      }
      const problem = targetProblem(target) ?? (targets.has(target) ? "it is listed twice" : undefined);
      if (problem !== undefined) throw invalid("files", target, problem);
      targets.add(target);
      if (Math.max(uid, gid) > MAX_ID) {
        throw invalid("files", String(Math.max(uid, gid)), "it is no user or group");
      }
      if (mode > 0o777) throw invalid("files", mode.toString(8), "the permissions are 0 to 777");
      return {
        record,
        target,
        uid,
        gid,
        isDirectory,
        mode: mode || (isDirectory ? DIRECTORY_MODE : FILE_MODE),
      };
    }),
  };
}
