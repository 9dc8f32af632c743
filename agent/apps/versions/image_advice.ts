/**
 * Compares the images of services with the images in a restore point, and words the advice on how to
 * continue. Performs no I/O.
 */

import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { versionName } from "../../storage/images/image_records.ts";
import { imageNames, type RunImage } from "../core/image_versions.ts";

/** The images that a restore point records, and the current images that differ from them. */
export interface ImageDifference {
  recorded: readonly RunImage[];
  differing: readonly RunImage[];
}

/** Returns a warning, for use before a restore, for each service that the restore will leave stopped. */
export function stoppedWarnings({ recorded, differing }: ImageDifference): string[] {
  return differing.map((image) =>
    `${image.service} will stay stopped until you start it or go back to its earlier image: ${
      comparison(image, recorded)
    }`
  );
}

/** Returns why a service is stopped, if a restore has left it stopped. */
export function stopReason(present: RunImage, recorded: readonly RunImage[]): string {
  return `a restore has left it stopped: ${comparison(present, recorded)}`;
}

/**
 * Returns advice for services that stay stopped after a restore, because their images differ from those at
 * the time of the backup. `revision` is the number of a revision that has the earlier images, if there is
 * one.
 */
export function stoppedAdvice(
  application: string,
  { recorded, differing, revision }: ImageDifference & { revision?: bigint },
): string[] {
  const reasons = differing.map((image) => `${image.service} stays stopped: ${comparison(image, recorded)}.`);
  const earlier = recorded.filter(({ service }) => differing.some((each) => each.service === service));
  const ways = [];
  if (!earlier.some((image) => hasSameTag(image, differing))) {
    ways.push("To run the earlier version, make sure that the Compose file names it, and run: hypercore up");
  } else if (revision !== undefined) {
    ways.push(`To run the earlier version: ${commandLine`hypercore rollback ${application} ${revision}`}`);
  } else {
    for (const { service, imageRef, digest } of earlier) {
      const image = digest === "" ? imageRef : versionName(imageRef, digest);
      ways.push(
        `To run the earlier version of ${service}: ${commandLine`hypercore update ${application}/${service} --image ${image}`}`,
      );
    }
  }
  const names = differing.map(({ service }) => `${application}/${service}`);
  return [
    ...reasons,
    ...ways,
    `To run the present version on the restored data: ${commandLine`hypercore start ${names}`}`,
  ];
}

/**
 * Returns the advice to print after restoring an application that is down. `differing` lists the
 * application's last images that differ from the images recorded in the restore point.
 */
export function downAdvice(application: string, { recorded, differing }: ImageDifference): string[] {
  const earlier = recorded.filter(({ service }) => differing.some((each) => each.service === service));
  const lines = earlier.map((image) => {
    const { service, imageRef, digest } = image;
    const name = hasSameTag(image, differing) ? versionName(imageRef, digest) : imageRef;
    return `In the restore point, ${service} had the image ${name}. It has had another image since.`;
  });
  const check = lines.length > 0 ? "Check the images in its Compose file, then start" : "Start";
  return [...lines, `${application} is down. ${check} it with: hypercore up`];
}

function comparison(present: RunImage, recorded: readonly RunImage[]): string {
  const earlier = recorded.find(({ service }) => service === present.service);
  if (earlier === undefined) return `no service had its image ${present.imageRef} when the backup was made`;
  const [presentName, earlierName] = imageNames(present, earlier);
  return `it has the image ${presentName}, but the backup was made with ${earlierName}`;
}

function hasSameTag({ service, imageRef }: RunImage, others: readonly RunImage[]): boolean {
  return others.some((each) => each.service === service && each.imageRef === imageRef);
}
