// Build tools of plugin projects, which are too large to install for a type check.
declare module '@bytecodealliance/componentize-js';
declare module 'esbuild';
