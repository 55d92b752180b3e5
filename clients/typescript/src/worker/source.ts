// In the package, build.ts replaces this address by the thread's code as a string, because bundlers lose a second file.

export const THREAD: URL | string = new URL("./thread.ts", import.meta.url);
