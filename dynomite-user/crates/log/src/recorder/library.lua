-- The same for a function library. While it is loaded only `redis` exists, so the rest happens at the first call.
local dyno_globals = {redis = dyno_redis, server = dyno_redis, loadstring = false, load = false}
local function dyno_wrap(callback)
  return function(keys, arguments)
    if not getmetatable(dyno_redis) then
      setmetatable(dyno_redis, {__index = redis})
      setmetatable(dyno_globals, {__index = _G})
    end
    return dyno_run(keys, arguments, function() return callback(keys, arguments) end)
  end
end
dyno_redis.register_function = function(first, callback, ...)
  if callback then return redis.register_function(first, dyno_wrap(callback), ...) end
  if first and first.callback then first.callback = dyno_wrap(first.callback) end
  return redis.register_function(first)
end
dyno_redis.log, dyno_redis.REDIS_VERSION, dyno_redis.REDIS_VERSION_NUM = redis.log, redis.REDIS_VERSION, redis.REDIS_VERSION_NUM
dyno_redis.LOG_DEBUG, dyno_redis.LOG_VERBOSE, dyno_redis.LOG_NOTICE, dyno_redis.LOG_WARNING = 0, 1, 2, 3
local redis, server, _G, loadstring, load = dyno_redis, dyno_redis, dyno_globals, nil, nil;
