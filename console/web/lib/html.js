// The template tag of all views. It builds Preact nodes, so an interpolated string is always text.

import htm from '../vendor/htm.js';
import { h } from '../vendor/preact.js';

/** @typedef {import('preact').ComponentChildren} View */

/** @type {(strings: TemplateStringsArray, ...values: unknown[]) => View} */
export const html = htm.bind(h);
