import { useEffect, useState } from "preact/hooks";

/** Path segments after "#/" in the URL, such as ["workloads", "web"]. */
export type Route = readonly string[];

function currentRoute(): Route {
  return location.hash.replace(/^#\/?/, "").split("/").filter(Boolean).map(decodeSegment);
}

function decodeSegment(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment; // a percent sign that starts no valid escape stands for itself
  }
}

/** Returns the one-time code in the URL, if the URL is a login link. */
export function loginCode(): string | undefined {
  return /^#login=([\w-]+)$/.exec(location.hash)?.[1];
}

/** Returns the link to a view. */
export function linkTo(...route: Route): string {
  return `#/${route.map(encodeURIComponent).join("/")}`;
}

/** Hook that returns the current route and re-renders the component when the route changes. */
export function useRoute(): Route {
  const [route, setRoute] = useState(currentRoute);
  useEffect(() => {
    // A browser does not load the page again for a login link, which differs only in the fragment. Reload, so that the
    // code is redeemed and nothing of the previous session stays on the page.
    const changed = () => loginCode() === undefined ? setRoute(currentRoute()) : location.reload();
    addEventListener("hashchange", changed);
    // Read the route once more. This effect runs only after the first paint, and the route may have changed
    // before the listener was added.
    changed();
    return () => removeEventListener("hashchange", changed);
  }, []);
  return route;
}
