import { builtImage } from "../../agent/images/built_images.ts";
import { parseImageName } from "../../agent/policy/pattern.ts";
import type { ReadService } from "./dependencies.ts";
import { entryOf } from "./value.ts";

/** Gives the services with `build` the names of their application's own images, and also the services that use one of these images. */
export function useBuiltImages(services: readonly ReadService[], application: string): void {
  const nameOf = ({ service }: ReadService) => parseImageName(service.template!.imageRef)?.name;
  const building = services.filter(({ section }) => entryOf(section, "build") !== undefined);
  const builders = new Map(building.map((each) => [nameOf(each), each]));
  for (const each of services) {
    const builder = building.includes(each) ? each : builders.get(nameOf(each));
    if (builder !== undefined) {
      each.service.template!.imageRef = builtImage(application, builder.service.name);
    }
  }
}
