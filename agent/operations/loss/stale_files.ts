import { AppFolders, type AppFoldersOptions } from "../../scheduling/apps/app_folders.ts";
import { type UnwrittenFilesOptions, writtenFiles } from "../../scheduling/apps/origins/unwritten_files.ts";
import type { Finding } from "./core/finding.ts";

/** Returns a finding for each single file whose original lacks what a service writes. It is no warning, because it lasts as long as the mount. */
export async function staleFileFindings(
  application: string,
  options: AppFoldersOptions & UnwrittenFilesOptions & { signal: AbortSignal },
): Promise<Finding[]> {
  const files = await writtenFiles(new AppFolders(options).of(application), options);
  return files.map(({ path, service, target, isCertain }) => ({
    status: "ok",
    topic: "file",
    subject: application,
    text:
      `${path} ${
        isCertain ? `is stale, because ${service} has written` : `is stale once ${service} writes`
      } its copy in the cluster; ` +
      `"hypercore cp ${application}/${service}:${target} FILE" fetches that`,
    remedy: "",
  }));
}
