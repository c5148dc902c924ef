-- KEYS: key added removed; ARGV: command 0 time ['more']
local key = KEYS[1]
local value = redis.pcall(ARGV[1], key)
if failed(value) then return value end
-- A key that was written and is not there any more has expired or was evicted.
local status, time = value and 'E' or 'G', score(first, key)
if not time then
  status, time = 'R', score(second, key)
  if not time then status, time = 'X', 0 end
end
local reply = {status, time, value}
if ARGV[4] then reply[4], reply[5] = redis.call('PTTL', key), score('._run-set', key) or '0' end
return reply
