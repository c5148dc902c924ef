-- Builds the globals that Redis 7.0 gives a script. Returns them, and the function that runs a script.
-- All datastores of a thread share this state, so a script can change neither the globals nor a library.
local command, pack, sha1hex, random = ...
local error, pcall, type, floor = error, pcall, type, math.floor

local function refuse() error('Attempt to modify a readonly table', 2) end
local function read_only(fields) return setmetatable({}, {__index = fields, __newindex = refuse, __metatable = false}) end

function math.random(low, high)
  if not low then return random() end
  if not high then low, high = 1, low end
  return low + floor(random() * (high - low + 1))
end
math.randomseed = nil

local redis = {pcall = command, sha1hex = sha1hex, REDIS_VERSION = '7.0.15', REDIS_VERSION_NUM = 0x7000f}
function redis.call(...)
  local reply = command(...)
  if type(reply) == 'table' and reply.err then error(reply) end
  return reply
end
function redis.error_reply(text)
  text = string.gsub(text, '^-', '')
  return {err = string.find(text, ' ', 1, true) and text or 'ERR ' .. text}
end
function redis.status_reply(text) return {ok = text} end

-- The `pcall` of Redis returns only the text of a command's error.
local function with_text(is_done, ...)
  local problem = ...
  if not is_done and type(problem) == 'table' and type(problem.err) == 'string' then return false, problem.err end
  return is_done, ...
end

local globals = {pcall = function(...) return with_text(pcall(...)) end}
for name, library in pairs({redis = redis, cmsgpack = {pack = pack}, math = math, string = string, table = table}) do
  globals[name] = read_only(library)
end
local names = 'assert error getmetatable ipairs next pairs rawequal rawget rawset select setmetatable tonumber tostring type '
for name in string.gmatch(names .. 'unpack xpcall', '%a+') do globals[name] = _G[name] end
globals._G = read_only(globals)
function globals.loadstring(text, name)
  local compiled, problem = loadstring(text, name)
  return compiled and setfenv(compiled, globals._G), problem
end
setmetatable(globals, {__index = function(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end})

return globals._G, function(script, keys, arguments)
  globals.KEYS, globals.ARGV = keys, arguments
  local is_done, result = pcall(script)
  globals.KEYS, globals.ARGV = nil, nil
  if is_done then return nil, result end
  return type(result) == 'table' and tostring(result.err) or 'ERR ' .. tostring(result)
end
