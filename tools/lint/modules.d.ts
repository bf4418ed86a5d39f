// Build tools of plugin projects, which are too large to install for a type check.
declare module '@bytecodealliance/componentize-js';
declare module 'esbuild';
// A dependency of the TypeScript SDK. Each plugin's build checks the SDK against its types.
declare module '@noble/curves/*';
// A dependency of an example. Its build checks it against the types.
declare module 'jose';
