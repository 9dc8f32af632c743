import { create } from "@bufbuild/protobuf";
import { type Preview, PreviewSchema, QuestionSchema } from "../../../proto/gen/hypercore/v1/preview_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";

/** What is known about a restore before it starts. */
export interface RestoreFacts {
  application: string;
  /** Time of the restore point, in milliseconds since the epoch. */
  atMs: number;
  /** Paths of the managed directories in the restore point. */
  folders: readonly string[];
  /** Whether the restore point records the images of the services. */
  hasImages: boolean;
  /** A warning for each service that will stay stopped. */
  stoppedWarnings?: readonly string[];
}

/** Words what a restore will do. */
export function restorePreview(
  { application, atMs, folders, hasImages, stoppedWarnings = [] }: RestoreFacts,
): Preview {
  const at = new Date(atMs).toISOString();
  const preview = create(PreviewSchema, {
    atMs: BigInt(atMs),
    notes: ["services that use the restored volumes will be down while their data is replaced"],
    warnings: [
      `everything written since ${at} will be gone from the application. It is kept in new volumes, which you can export`,
      ...stoppedWarnings,
    ],
  });
  const ask = (text: string, field = "") => preview.questions.push(create(QuestionSchema, { text, field }));
  if (folders.length > 0) {
    preview.warnings.push(
      `all files in ${folders.join(", ")} go back to ${at}, also Compose files, .env and .git. ` +
        'To restore only single files, use "hypercore cp --at" instead',
    );
    ask("Replace these files?");
  }
  if (!hasImages) {
    preview.warnings.push(
      "the restore point does not record which images the services had. Running services start again with " +
        "their current images, and a newer version may migrate the restored data. If you have updated an image " +
        `since then, run "${commandLine`hypercore stop ${application}`}" before the restore`,
    );
    ask("Restore without knowing the images?", "acceptsUnknownImages");
  }
  return preview;
}
