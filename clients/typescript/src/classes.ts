// Keeps our error classes recognisable if a program has two copies of the package, or was minified.
//
// Two copies are common: a monorepo has two versions, or a bundle has both the ESM and the CommonJS build. A worker
// that didn't recognise the other copy's `Reject` would retry the task instead.

/** Makes `instanceof` accept the instances of another copy's classes, and fixes the names of the classes. */
export function registerClasses(classes: Record<string, abstract new (...args: never) => object>): void {
  for (const [name, Class] of Object.entries(classes)) {
    const brand = Symbol.for(`z4db.${name}`);
    Object.defineProperty(Class.prototype, brand, { value: true });
    Object.defineProperty(Class, "name", { value: name });
    Object.defineProperty(Class, Symbol.hasInstance, {
      // A user's subclass inherits this function, and must not match all instances of our class.
      value(this: object, instance: unknown) {
        return this === Class ? brand in Object(instance) : Function.prototype[Symbol.hasInstance].call(this, instance);
      },
    });
  }
}
