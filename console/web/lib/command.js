// Builds `holdfast` command lines that mean the same when they are pasted into a POSIX shell.

/** @param {string} word */
function quote(word) {
  return /^[\w./:@%+,-][\w./:@%+,=-]*$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

/**
 * @param {string} subcommand Such as `volume create`.
 * @param {string[]} positionals
 * @param {Record<string, string | boolean | undefined>} [options] Empty and false ones are omitted.
 */
export function command(subcommand, positionals, options = {}) {
  const flags = Object.entries(options).flatMap(([name, value]) => {
    if (typeof value !== 'string' || value === '') return value ? [`--${name}`] : [];
    return value.startsWith('-') ? [`--${name}=${value}`] : [`--${name}`, value];
  });
  const words = positionals.some((word) => word.startsWith('-'))
    ? [...flags, '--', ...positionals]
    : [...positionals, ...flags];
  return ['holdfast', subcommand, ...words.map(quote)].join(' ');
}
