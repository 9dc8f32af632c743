import { useEffect, useRef } from "preact/hooks";

/** Distance from the viewport at which a list loads more entries automatically, as a CSS length. */
const MARGIN = "300px";

/**
 * Button at the end of a list. Calls `onMore` when it is clicked or scrolled into view. `shown` is the current number of entries.
 */
export function More({ shown, onMore }: { shown: number; onMore: () => void }) {
  const button = useRef<HTMLButtonElement>(null);
  useEffect(() => {
    const observer = new IntersectionObserver((entries) => {
      if (entries.some(({ isIntersecting }) => isIntersecting)) onMore();
    }, { rootMargin: MARGIN });
    observer.observe(button.current!);
    return () => observer.disconnect();
  }, [shown]);
  return <button ref={button} type="button" class="more" onClick={onMore}>Show more</button>;
}
