// Build tools of plugin projects, which are too large to install for a type check.
declare module '@bytecodealliance/componentize-js';
declare module 'esbuild';
// A dependency of the TypeScript SDK. Each plugin's build checks the SDK against its types.
declare module '@noble/curves/*';
