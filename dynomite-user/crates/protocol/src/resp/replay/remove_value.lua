-- Removes the value that another replica has removed. Returns 1 if it is there already.
-- KEYS: key; ARGV: value
if redis.pcall('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call('DEL', KEYS[1])
