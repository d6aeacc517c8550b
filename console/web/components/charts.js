// Live charts of IOPS, throughput and latency, drawn by uPlot.

import { compact, latency, rate, time } from '../lib/format.js';
import { html } from '../lib/html.js';
import { useStore } from '../lib/store.js';
import { theme } from '../lib/theme.js';
import { useEffect, useRef, useState } from '../vendor/hooks.js';
import uPlot from '../vendor/uplot.js';

const HEIGHT = 132;
/** The time axis starts with this width, and grows with the history. */
const SPAN_MIN_MS = 60_000;

/** @typedef {import('../lib/format.js').Figure} Figure */
/**
 * @typedef {object} Measure
 * @property {string} title
 * @property {(io: Api.IoRates) => [Figure, Figure]} values The figures for reads and writes.
 * @property {(value: Figure) => string} format
 * @property {number} floor The lowest maximum of the axis, so that noise stays flat.
 * @property {number[]} [steps] The distances between grid lines, if they are not decimal.
 */

/** @type {Measure[]} */
const MEASURES = [
  {
    title: 'IOPS',
    values: (io) => [io.read_iops, io.write_iops],
    format: (value) => compact(value && Math.round(value)),
    floor: 10,
  },
  {
    title: 'Throughput',
    values: (io) => [io.read_bytes_per_s, io.write_bytes_per_s],
    format: rate,
    floor: 64 << 10,
    steps: Array.from({ length: 44 }, (_, power) => 2 ** power),
  },
  {
    title: 'Latency',
    values: (io) => [io.read_latency_us, io.write_latency_us],
    format: latency,
    floor: 1000,
  },
];

/** @param {{ history: import('../lib/data.js').Sample[] }} props */
export const IoCharts = ({ history }) => html`
  <div class="charts">
    ${MEASURES.map((measure) => html`<${Chart} measure=${measure} history=${history} />`)}
  </div>`;

/** @param {{ measure: Measure, history: import('../lib/data.js').Sample[] }} props */
function Chart({ measure, history }) {
  const box = useRef(/** @type {HTMLDivElement | null} */ (null));
  const plot = useRef(/** @type {uPlot | null} */ (null));
  const [hovered, setHovered] = useState(/** @type {number | null} */ (null));
  const colours = useStore(theme);

  useEffect(() => {
    const element = /** @type {HTMLDivElement} */ (box.current);
    const chart = new uPlot(options(measure, element, setHovered), [[], [], []], element);
    const resize = () => chart.setSize({ width: element.clientWidth, height: HEIGHT });
    const observer = new ResizeObserver(resize);
    observer.observe(element);
    plot.current = chart;
    return () => {
      observer.disconnect();
      chart.destroy();
    };
  }, [colours]);
  useEffect(() => {
    const series = [0, 1].map((side) => history.map(({ io }) => (io && measure.values(io)[side]) ?? null));
    plot.current?.setData([history.map((sample) => sample.atMs), ...series]);
  }, [history, colours]);

  const shown = history.at(hovered ?? -1);
  const [read, write] = shown?.io ? measure.values(shown.io) : [];
  return html`
    <section class="card chart" aria-label=${measure.title}>
      <header>
        <h2>${measure.title}</h2>
        <span class="muted">${hovered !== null && shown && time(shown.atMs)}</span>
      </header>
      <dl>
        <div class="read"><dt>Read</dt><dd>${measure.format(read)}</dd></div>
        <div class="write"><dt>Write</dt><dd>${measure.format(write)}</dd></div>
      </dl>
      <div class="plot" ref=${box} aria-hidden="true" />
    </section>`;
}

/**
 * @param {Measure} measure
 * @param {HTMLElement} element
 * @param {(index: number | null) => void} hover
 * @returns {uPlot.Options}
 */
function options({ format, floor, steps }, element, hover) {
  const style = getComputedStyle(element);
  const colour = (/** @type {string} */ name) => style.getPropertyValue(`--${name}`);
  const axis = { stroke: colour('muted'), font: `11px ${style.fontFamily}`, ticks: { show: false } };
  const line = (/** @type {string} */ name) => ({
    stroke: colour(name),
    fill: colour(name).replace(')', ', 0.09)'),
    width: 1.75,
    points: { show: false },
  });
  return {
    width: element.clientWidth,
    height: HEIGHT,
    ms: 1,
    padding: [8, 14, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    hooks: { setCursor: [(chart) => hover(chart.cursor.idx ?? null)] },
    scales: {
      x: {
        range: ({ data: [times] }) => {
          const last = times[times.length - 1] ?? Date.now();
          return [Math.min(times[0] ?? last, last - SPAN_MIN_MS), last];
        },
      },
      y: { range: (_, __, highest) => [0, Math.max(floor, (highest ?? 0) * 1.15)] },
    },
    axes: [
      { ...axis, size: 24, space: 56, grid: { show: false }, values: (_, all) => all.map(time) },
      {
        ...axis,
        size: steps ? 66 : 50,
        space: 22,
        incrs: steps,
        grid: { stroke: colour('line'), width: 1 },
        values: (_, all) => all.map((value) => (value ? format(value) : '0')),
      },
    ],
    series: [{}, line('read'), line('write')],
  };
}
