-- Replaces a key by one of two dumps: see `back_lengths.rs`. ARGV: the time to live, both dumps, and the options of RESTORE.
-- A patch release may change the form, so the script looks at a value that this datastore has made.
local key = KEYS[1]
local previous, millis = redis.call('DUMP', key), redis.call('PTTL', key)
redis.call('DEL', key)
redis.call('XADD', key, '1-1', 'f', string.rep('x', 16378))
-- The length of the listpack stands at the start of the dump, also if that is compressed. It is 16 411 without the zero.
local is_short = string.find(string.sub(redis.call('DUMP', key), 1, 32), '\128\0\0\64\27', 1, true)
redis.call('DEL', key)
local reply = redis.pcall('RESTORE', key, ARGV[1], ARGV[is_short and 2 or 3], unpack(ARGV, 4))
if reply.err and previous and millis ~= 0 then redis.call('RESTORE', key, math.max(millis, 0), previous) end
return reply
