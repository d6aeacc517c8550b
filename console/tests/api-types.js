// Turns a node's OpenAPI document into the `Api` namespace that the console's annotations use. The
// type check therefore fails if the console uses an operation or a field that the binary lacks.

/** @param {any} schema @returns {string} */
function typeOf(schema) {
  if (!schema) return 'null';
  if (schema.$ref) return schema.$ref.split('/').at(-1);
  if (schema.oneOf) return `(${schema.oneOf.map(typeOf).join(' | ')})`;
  if (schema.allOf) return `(${schema.allOf.map(typeOf).join(' & ')})`;
  if (schema.enum) return `(${schema.enum.map((/** @type {string} */ it) => `'${it}'`).join(' | ')})`;
  if (Array.isArray(schema.type)) {
    return `(${schema.type.map((/** @type {string} */ type) => typeOf({ ...schema, type })).join(' | ')})`;
  }
  if (schema.type === 'array') return `${typeOf(schema.items)}[]`;
  if (schema.type !== 'object') return schema.type === 'integer' ? 'number' : (schema.type ?? 'unknown');
  if (schema.additionalProperties) return `Record<string, ${typeOf(schema.additionalProperties)}>`;
  const fields = Object.entries(schema.properties ?? {}).map(
    ([name, field]) => `${name}${schema.required?.includes(name) ? '' : '?'}: ${typeOf(field)}`,
  );
  return `{ ${fields.join('; ')} }`;
}

/** @param {any} document */
export function declarations({ paths, components }) {
  const responses = Object.entries(paths).flatMap(([path, methods]) =>
    Object.entries(methods).map(([method, { responses }]) => {
      const [, success] = Object.entries(responses).find(([status]) => status.startsWith('2')) ?? [];
      return `'${method.toUpperCase()} ${path}': ${typeOf(success?.content?.['application/json']?.schema)};`;
    }),
  );
  return [
    'declare namespace Api {',
    ...Object.entries(components.schemas).map(([name, schema]) => `type ${name} = ${typeOf(schema)};`),
    'interface Responses {',
    ...responses,
    "'GET /openapi.json': { paths: Record<string, Record<string, { 'x-roles'?: Role[] }>> };",
    '}',
    'type Operation = keyof Responses;',
    '}\n',
  ].join('\n');
}
