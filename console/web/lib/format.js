// Formats figures for people, and parses the sizes that they type.

const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
const ABSENT = '–';
const short = new Intl.NumberFormat('en', { maximumSignificantDigits: 3 });
const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });
const compactly = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 });

/** @typedef {number | null | undefined} Figure */

/** @param {Figure} value */
export const count = (value) => (value == null ? ABSENT : whole.format(value));
/** @param {Figure} value */
export const compact = (value) => (value == null ? ABSENT : compactly.format(value));
/** @param {Figure} value */
export const percent = (value) => (value == null ? ABSENT : `${Math.round(value)} %`);
/** `1 volume`, `2 volumes`. @param {number} value @param {string} noun */
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? '' : 's'}`;

/** @param {Figure} value */
export function bytes(value) {
  if (value == null) return ABSENT;
  const unit = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), UNITS.length - 1);
  const scaled = value / 1024 ** unit;
  return `${(scaled < 100 ? short : whole).format(scaled)} ${UNITS[unit]}`;
}

/** @param {Figure} value */
export const rate = (value) => (value == null ? ABSENT : `${bytes(value)}/s`);

/** @param {Figure} us */
export function latency(us) {
  if (us == null) return ABSENT;
  if (us < 1000) return `${Math.round(us)} µs`;
  return us < 1e6 ? `${short.format(us / 1000)} ms` : `${short.format(us / 1e6)} s`;
}

/** @param {number} seconds */
export function duration(seconds) {
  /** @type {[number, string][]} */
  const units = [[31_557_600, 'year'], [2_629_800, 'month'], [86_400, 'day'], [3600, 'hour'], [60, 'minute']];
  const [length, name] = units.find(([length]) => seconds >= 2 * length) ?? [1, 'second'];
  return plural(Math.round(Math.max(seconds, 0) / length), name);
}

/** @param {number} ms */
export const ago = (ms) =>
  Date.now() - ms < 10_000 ? 'just now' : `${duration((Date.now() - ms) / 1000)} ago`;

/** The local time as `2026-01-31 14:05:09`. @param {number} ms */
export function dateTime(ms) {
  const shifted = new Date(ms - new Date(ms).getTimezoneOffset() * 60_000);
  return shifted.toISOString().slice(0, 19).replace('T', ' ');
}

/** @param {number} ms */
export const time = (ms) => dateTime(ms).slice(11);

/** Turns a message of the API into a sentence. @param {string} text */
export function sentence(text) {
  // A first word with a digit or a sign is a name, which keeps its case.
  const capitalised = text.replace(/^[a-z](?=[a-z]*[ ,])/, (letter) => letter.toUpperCase());
  return text === '' || /[.!?]$/.test(text) ? capitalised : `${capitalised}.`;
}

/** An exact size as the CLI takes it, such as `10GiB`. @param {number} value */
export function sizeArgument(value) {
  const unit = UNITS.findLastIndex((_, index) => value % 1024 ** index === 0);
  return `${value / 1024 ** unit}${UNITS[unit]}`;
}

/** @type {[string, number][]} */
const TIME_UNITS = [['d', 86_400], ['h', 3600], ['m', 60], ['s', 1]];

/** An exact time span as the CLI takes it, such as `15m`. @param {number} seconds */
export function spanArgument(seconds) {
  const [unit, length] = TIME_UNITS.find(([, length]) => seconds % length === 0) ?? ['s', 1];
  return `${seconds / length}${unit}`;
}

/** The name of one volume, or the number of several. @param {{ name: string }[]} volumes */
export const named = (volumes) => (volumes.length === 1 ? volumes[0].name : plural(volumes.length, 'volume'));

/**
 * The nodes that use a volume, if one of them has neither its engine nor a relay, like a restricted node.
 * @param {{ node: string, users?: object }} attached @param {string[]} relays
 */
export function remoteUsers({ node, users = {} }, relays = []) {
  const names = Object.keys(users);
  return names.some((it) => it !== node && !relays.includes(it)) ? names.join(', ') : null;
}
