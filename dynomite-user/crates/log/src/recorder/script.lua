-- Shadows every name by which a script could reach the datastore past the recorder.
setmetatable(dyno_redis, {__index = redis})
local redis, server, loadstring, load = dyno_redis, dyno_redis, nil, nil
local _G = setmetatable({redis = redis, server = redis, loadstring = false, load = false}, {__index = _G})
