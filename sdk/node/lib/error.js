// The package's error.
'use strict';

class PikoError extends Error {
  /**
   * @param {string} code
   * @param {string} message
   * @param {{ cause?: unknown }} [options]
   */
  constructor(code, message, options) {
    super(message, options);
    this.code = code;
  }
}
PikoError.prototype.name = 'PikoError';

module.exports = { PikoError };
