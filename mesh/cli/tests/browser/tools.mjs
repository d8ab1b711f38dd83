// Loads the packages of package.json. They are in the cache of the checks, so that no clone needs a copy of its own.

import { createRequire } from "node:module";
import { homedir } from "node:os";
import { join } from "node:path";

const cache = process.env.XDG_CACHE_HOME || join(homedir(), ".cache");

export const tool = createRequire(join(cache, "hedgerow/web-tools/npm/"));
