import { useState } from "preact/hooks";
import { MINUTES } from "../metrics.ts";
import { memo } from "./memo.ts";

const WIDTH = 240;
const HEIGHT = 64;

export interface ChartProps {
  title: string;
  /** One value per minute, oldest first. */
  values: readonly number[];
  format: (value: number) => string;
  /** Current value; the last element of `values` by default. */
  now?: number;
  /** Value at the top of the vertical axis. Higher data values extend the axis. */
  limit?: number;
}

/** Line chart of the last hour. Hovering over a minute shows its value. */
export function Chart({ title, values, format, now = values.at(-1) ?? 0, limit = 0 }: ChartProps) {
  const [minute, setMinute] = useState<number>();
  const most = Math.max(...values, now, limit);
  const highest = Math.max(...values, now);
  const point = (event: PointerEvent) => {
    const { left, width } = (event.currentTarget as Element).getBoundingClientRect();
    const at = Math.floor((event.clientX - left) / width * MINUTES);
    setMinute(Math.min(MINUTES - 1, Math.max(0, at)));
  };
  const shown = minute === undefined ? now : values[minute];
  return (
    <figure class="chart">
      <figcaption>
        <span>{title}</span>
        <strong>{format(shown)}</strong>
        <small>
          {minute === undefined
            ? `highest ${format(highest)}`
            : minute === MINUTES - 1
            ? "now"
            : `${MINUTES - 1 - minute} min ago`}
        </small>
      </figcaption>
      <svg
        viewBox={`0 0 ${WIDTH} ${HEIGHT}`}
        preserveAspectRatio="none"
        role="img"
        aria-label={`${title}: now ${format(now)}, highest in the last hour ${format(highest)}`}
        onPointerMove={point}
        onPointerLeave={() => setMinute(undefined)}
      >
        <Curve values={values} most={most} width={WIDTH} height={HEIGHT} />
        {minute !== undefined && (
          <line class="at" x1={xOf(minute, WIDTH)} x2={xOf(minute, WIDTH)} y1={0} y2={HEIGHT} />
        )}
      </svg>
    </figure>
  );
}

/** Current value with a sparkline of the last hour, for tables. */
export function Spark({ title, values, format, now = values.at(-1) ?? 0, limit = 0 }: ChartProps) {
  const most = Math.max(...values, now, limit);
  return (
    <span class="spark">
      <svg viewBox="0 0 64 20" preserveAspectRatio="none" aria-hidden="true">
        <Curve values={values} most={most} width={64} height={20} />
      </svg>
      <span aria-label={`${title} ${format(now)}`}>{format(now)}</span>
    </span>
  );
}

const Curve = memo(({ values, most, width, height }: {
  values: readonly number[];
  most: number;
  width: number;
  height: number;
}) => {
  const points = values.map((value, minute) => {
    const y = height - 1 - (most === 0 ? 0 : value / most * (height - 3));
    return `${xOf(minute, width).toFixed(1)} ${y.toFixed(1)}`;
  });
  const line = `M${points.join("L")}`;
  return (
    <>
      <path class="area" d={`${line}L${width} ${height}L0 ${height}Z`} />
      <path class="line" d={line} />
    </>
  );
});

function xOf(minute: number, width: number): number {
  return minute / (MINUTES - 1) * width;
}
