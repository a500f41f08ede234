// Time charts, drawn by uPlot (MIT licence, see uplot.LICENSE.txt).

import { h } from "./dom.js";

const HEIGHT = 200;
const charts = [];

const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
const minute = (seconds) =>
  new Date(1000 * seconds).toLocaleTimeString("en-GB", { hour: "2-digit", minute: "2-digit" });

/** Add a chart to `parent`. Returns `draw(times, columns, [from, to])`, with times in Unix seconds. */
export function addChart(parent, { title, format, series, least = 1, binary = false }) {
  const figure = parent.appendChild(h("figure", {}, h("figcaption", {}, title)));
  const axis = {
    stroke: () => colour("soft"),
    font: "11px system-ui, sans-serif",
    ticks: { show: false },
    grid: { stroke: () => colour("line"), width: 1 },
  };
  const incrs = binary ? { incrs: Array.from({ length: 50 }, (_, power) => 2 ** power) } : {};
  let span = [0, 1];
  // Without the pointer on the chart, the legend shows the latest values.
  const value = (plot, found, column, index) => {
    const shown = index === null ? plot.data[column]?.at(-1) : found;
    return shown === null || shown === undefined ? "–" : format(shown);
  };
  const plot = new uPlot(
    {
      width: 300,
      height: HEIGHT,
      padding: [10, 14, 0, 0],
      cursor: { y: false, drag: { x: false }, sync: { key: "history" } },
      legend: { markers: { width: 0 } },
      scales: {
        x: { range: () => span },
        y: { range: (_plot, _low, high) => [0, Math.max(least, 1.15 * (high ?? 0))] },
      },
      axes: [
        {
          ...axis,
          size: 26,
          space: 56,
          incrs: [60, 120, 300, 600, 900, 1800],
          grid: { show: false },
          values: (_, ticks) => ticks.map(minute),
        },
        {
          ...axis,
          ...incrs,
          size: 58,
          gap: 4,
          space: 30,
          values: (_, ticks) => ticks.map((tick) => (tick ? format(tick) : "0")),
        },
      ],
      series: [
        {},
        ...series.map((one) => ({
          label: one.label,
          value,
          width: 1.75,
          points: { show: false },
          stroke: () => colour(one.colour),
          fill: () => `${colour(one.colour)}14`,
        })),
      ],
    },
    [[], ...series.map(() => [])],
    figure,
  );
  figure.querySelectorAll(".u-series:not(:first-child)").forEach((row, index) => {
    row.style.setProperty("--hue", `var(--${series[index].colour})`);
  });
  new ResizeObserver(
    () =>
      figure.clientWidth && requestAnimationFrame(() => plot.setSize({ width: figure.clientWidth, height: HEIGHT })),
  ).observe(figure);
  charts.push(plot);
  return (times, columns, wanted) => {
    span = wanted;
    plot.setData([times, ...columns]);
    plot.setLegend({ idx: plot.cursor.idx ?? null });
  };
}

matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => {
  for (const plot of charts) plot.redraw(false);
});
