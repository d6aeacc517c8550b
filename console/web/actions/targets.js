// The actions on backup targets. A secret goes only into the request, and the command names a file
// or a variable in its place.

import { command } from '../lib/command.js';
import { sizeArgument, spanArgument } from '../lib/format.js';

/** @typedef {import('../components/action.js').Action} Action */
/** @typedef {import('../components/action.js').Field} Field */
/** @typedef {import('../components/action.js').Values} Values */

/** @type {Field[]} */
const IDENTITY = [
  { name: 'name', label: 'Name', type: 'name' },
  {
    name: 'url', label: 'URL',
    hint: 's3://BUCKET, gs://BUCKET, azure://ACCOUNT/CONTAINER, or file:///DIRECTORY that every node has mounted.',
  },
];

/** @param {Api.BackupTargetStatus} [old] @returns {Field[]} */
function settings(old) {
  const at = (/** @type {RegExp} */ scheme) => (/** @type {Values} */ values) => scheme.test(old?.url ?? values.url);
  const storing = (/** @type {RegExp} */ scheme) => (/** @type {Values} */ values) => at(scheme)(values) && !values.ofNode;
  const isBucket = at(/^(s3|gs|azure):/);
  return [
    {
      name: 'key', label: 'Encryption key', type: 'password',
      hint: old
        ? `The text of the target's key file. Its key id is ${old.key_id}.`
        : 'The output of openssl rand -base64 32. Keep a copy outside the cluster: nothing can be restored without it.',
    },
    { name: 'endpoint', label: 'Endpoint', optional: true, value: old?.endpoint ?? '', hint: "The default is the provider's.", when: isBucket },
    { name: 'region', label: 'Region', optional: true, value: old?.region ?? '', when: at(/^s3:/) },
    { name: 'ofNode', label: 'Each node uses its own credentials', type: 'checkbox', when: isBucket },
    { name: 'id', label: 'Access key id', when: storing(/^s3:/) },
    { name: 'secret', label: 'Secret access key', type: 'password', when: storing(/^s3:/) },
    {
      name: 'credentials', label: 'Credentials', type: 'password', when: storing(/^(gs|azure):/),
      hint: "The JSON key of Google's service account, or Azure's account key or shared access signature.",
    },
    { name: 'proxy', label: 'HTTP proxy', type: 'password', optional: true, when: isBucket },
    { name: 'authorities', label: 'Further certificate authorities, as PEM', type: 'lines', optional: true, when: isBucket },
    {
      name: 'rate', label: 'Upload limit per node and second', optional: true,
      value: old?.rate_bytes ? sizeArgument(old.rate_bytes) : '',
    },
    {
      name: 'grace', label: 'Grace period', value: spanArgument(old?.grace_s ?? 86_400),
      hint: 'The data of a deleted backup stays this long, so that running restores can finish.',
    },
    { name: 'readOnly', label: 'Only restore from this target', type: 'checkbox', value: old?.read_only ? 'on' : '' },
  ];
}

/** Adds a target, or changes the settings of `old`. @param {Api.BackupTargetStatus} [old] @returns {Action} */
export const putTarget = (old) => ({
  verb: old ? 'Edit' : 'Add target',
  submit: 'Test and save',
  icon: 'plus',
  title: old ? `Edit the target ${old.name}` : 'Add a backup target',
  about: old
    ? 'The cluster never reveals the key, the credentials, the proxy or the certificates, so enter them again.'
    : 'The cluster tests the credentials, the key and conditional writes before it saves the target.',
  blocked: !isSecureContext &&
    'This connection is not encrypted, so the console asks for no keys. Use HTTPS, or `holdfast backup target add`.',
  operation: 'POST /v1/backup-targets',
  fields: [...(old ? [] : IDENTITY), ...settings(old)],
  typed: ({ rate, grace }) => ({ rate, duration: grace }),
  plan: ({ key, endpoint, region, id, secret, credentials, proxy, authorities, rate, grace, ...values }, parsed) => {
    const { name, url } = old ?? values;
    const [node_credentials, read_only] = [values.ofNode !== '', values.readOnly !== ''];
    const rate_bytes = parsed.rate_bytes || undefined;
    const file = (/** @type {string} */ ending) => `${name || 'NAME'}.${ending}`;
    const texts = { endpoint, region, access_key_id: id, secret_access_key: secret, credentials, proxy, ca_certificates: authorities };
    return {
      command: (proxy && 'HOLDFAST_BACKUP_PROXY=URL ') + command('backup target add', [name || 'NAME', url || 'URL'], {
        'key-file': file('key'), endpoint, region, 'node-credentials': node_credentials, 'access-key-id': id,
        'secret-access-key-file': secret && file('secret'), 'credentials-file': credentials && file('credentials'),
        'ca-file': authorities && file('pem'), rate, grace, 'read-only': read_only,
      }),
      request: {
        body: {
          name, url, key, node_credentials, rate_bytes, grace_s: parsed.duration_s, read_only,
          ...Object.fromEntries(Object.entries(texts).filter(([, text]) => text)),
        },
      },
      done: `Saved the target ${name}.`,
    };
  },
});

/** @param {Api.BackupTargetStatus} target @returns {Action} */
export const removeTarget = ({ name }) => ({
  verb: 'Remove',
  title: `Remove the target ${name}`,
  about: 'The backups in it stay. The cluster forgets its key, so make sure that you have a copy.',
  operation: 'DELETE /v1/backup-targets/{target}',
  confirm: name,
  plan: () => ({
    command: command('backup target remove', [name]),
    request: { path: { target: name } },
    done: `Removed the target ${name}.`,
  }),
});
