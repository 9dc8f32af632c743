import { create } from "@bufbuild/protobuf";
import { type Commit, CommitSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { AbortScope } from "../../../../runtime/lib/async.ts";

/** Time after which a deploy continues without its commit, in milliseconds. */
const GIT_TIMEOUT_MS = 5_000;

/** Returns the commit that is checked out in a directory; undefined without Git, a repository or a commit. */
export async function commitOf(directory: string): Promise<Commit | undefined> {
  using scope = new AbortScope([], { timeoutMs: GIT_TIMEOUT_MS });
  try {
    // Root may run this in a repository that a service can write, so Git must start no program from its settings.
    const { success, stdout } = await new Deno.Command("git", {
      args: [
        "-C",
        directory,
        "log",
        "-1",
        "--no-show-signature",
        "--encoding=UTF-8",
        "--format=%H%n%s",
        "--",
      ],
      env: { GIT_ALLOW_PROTOCOL: "" },
      stdin: "null",
      signal: scope.signal,
    }).output();
    const [id, subject] = new TextDecoder().decode(stdout).split("\n");
    return success ? create(CommitSchema, { id, subject }) : undefined;
  } catch {
    return undefined; // Git is missing or may not run, which must not prevent a deploy.
  }
}
