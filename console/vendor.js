// Copies the libraries in package-lock.json to web/vendor, with their licences. With --check, it
// only reports the files that differ. To upgrade one: npm install -E NAME@latest && node vendor.js

import { existsSync, readFileSync, writeFileSync } from 'node:fs';

/** The Lucide icons that the console uses. */
const ICONS = `activity arrow-left-right box camera cloud-download cloud-upload check chevron-left
  chevron-right circle-check circle-x copy cpu database hard-drive info layout-dashboard lock
  log-out moon plug plus scaling scroll-text search server
  shield-check stethoscope sun trash triangle-exclamation-point unplug x`.split(/\s+/);

/** @param {string} path */
const read = (path) => readFileSync(new URL(`node_modules/${path}`, import.meta.url), 'utf8');
/** Browsers resolve only relative imports, and source maps are not shipped. @param {string} path */
const module = (path) =>
  read(path).replace('from"preact"', 'from"./preact.js"').replace(/^\/\/# sourceMap.*\n?/m, '');

const shapes = JSON.parse(read('lucide-static/icon-nodes.json'));
const icons = ICONS.map((name) => {
  if (!shapes[name]) throw new Error(`Lucide has no icon named ${name}`);
  return `  "${name}": ${JSON.stringify(shapes[name])},\n`;
});
const licences = ['preact', 'htm', 'uplot', 'lucide-static'].map((name) => {
  const { version } = JSON.parse(read(`${name}/package.json`));
  return `==== ${name} ${version} ====\n\n${read(`${name}/LICENSE`).trim()}\n`;
});

const files = {
  'preact.js': module('preact/dist/preact.mjs'),
  'preact.d.ts': "export * from 'preact';\n",
  'hooks.js': module('preact/hooks/dist/hooks.mjs'),
  'hooks.d.ts': "export * from 'preact/hooks';\n",
  'htm.js': module('htm/dist/htm.mjs'),
  'htm.d.ts': read('htm/dist/htm.d.ts'),
  'uplot.js': `${read('uplot/dist/uPlot.iife.min.js')}export default uPlot;\n`,
  'uplot.d.ts': "import uPlot from 'uplot';\nexport default uPlot;\n",
  'uplot.css': read('uplot/dist/uPlot.min.css'),
  'icons.js': `export default {\n${icons.join('')}};\n`,
  'icons.d.ts': 'declare const icons: Record<string, [string, object][]>;\nexport default icons;\n',
  'licences.txt': `The Holdfast web console contains these libraries.\n\n${licences.join('\n')}`,
};

for (const [name, text] of Object.entries(files)) {
  const file = new URL(`web/vendor/${name}`, import.meta.url);
  if (!process.argv.includes('--check')) {
    writeFileSync(file, text);
  } else if (!existsSync(file) || readFileSync(file, 'utf8') !== text) {
    console.error(`web/vendor/${name} differs from its package; run node vendor.js`);
    process.exitCode = 1;
  }
}
