import { readFiles } from "../../testing.ts";

/** Reads services, which need no image and no doubled `$`. Returns their templates, a line for each route, and the notes and warnings. */
export async function readServices(given: Record<string, object>) {
  const services = Object.fromEntries(
    Object.entries(given).map(([name, keys]) => [name, { image: name, ...keys }]),
  );
  const { application, noteTexts } = await readFiles({
    "compose.yaml": JSON.stringify({ services }).split("$").join("$$"),
  });
  const routes = application.services.flatMap(({ name, template }) =>
    (template.routing?.routes ?? []).map((
      { domain, path, match, excluded, allow, users, stripPrefixes, redirects, isRefused },
    ) =>
      [
        `${name} ${domain}${path}`,
        match,
        excluded.length > 0 && `except ${excluded.map(({ path }) => path)}`,
        allow.length > 0 && `allow ${allow}`,
        users.length > 0 && `users ${users.length}`,
        stripPrefixes.length > 0 && `strip ${stripPrefixes}`,
        redirects.length > 0 && "redirect",
        isRefused && "refused",
      ].filter(Boolean).join(" ")
    )
  );
  return {
    templates: application.services.map(({ template }) => template),
    routes,
    sticky: application.services.map(({ sticky }) => sticky),
    notes: noteTexts.join("\n"),
  };
}
