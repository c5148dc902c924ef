-- Executes commands. Returns their replies.
-- ARGV: for each command the number of its words, and the words. Then the parts of the long words, whose places are empty.
-- The last argument has `all`, or `one` for the reply of a single command, and then `PLACE:PARTS` for each long word from the last.
-- The argument before it is empty, or has the arguments of `spill`.
-- SPLIT precedes a long command and the number of words that each of its pieces repeats. A piece has whole pairs and triples.
local function split(head, first, last)
  local sum = 0
  for start = first + head, last, 6000 do
    local words = {unpack(ARGV, first, first + head - 1)}
    for at = start, math.min(last, start + 5999) do words[#words + 1] = ARGV[at] end
    local reply = redis.pcall(unpack(words))
    if type(reply) == 'table' and reply.err then return reply end
    sum = sum + (tonumber(reply) or 0)
  end
  return sum
end
-- A script cannot send a blocking command. These take what that command would find, after it has checked its timeout.
local pops = {blpop = 'LPOP', brpop = 'RPOP', bzpopmin = 'ZPOPMIN', bzpopmax = 'ZPOPMAX', blmpop = 'LMPOP', bzmpop = 'ZMPOP'}
local function pop(name, first, last)
  local is_counted = string.find(name, 'MPOP')
  local timeout = tonumber(ARGV[is_counted and first + 1 or last])
  if not timeout then return {err = 'ERR timeout is not a float or out of range'} end
  if timeout < 0 then return {err = 'ERR timeout is negative'} end
  if is_counted then return redis.pcall(name, unpack(ARGV, first + 2, last)) end
  for at = first + 1, last - 1 do
    local reply = redis.pcall(name, ARGV[at])
    if type(reply) == 'string' then return {ARGV[at], reply} end
    if reply and reply.err then return reply end
    if reply and reply[1] then return {ARGV[at], reply[1], reply[2]} end
  end
end
-- The same for XREAD and XREADGROUP, whose options precede STREAMS. The names of a group and a consumer may be any words.
local function read(first, last)
  local words, at = {unpack(ARGV, first, last)}, 2
  while words[at] and string.lower(words[at]) ~= 'streams' do
    local option = string.lower(words[at])
    if option == 'block' and string.find(words[at + 1] or '', '^%d+$') then
      table.remove(words, at)
      table.remove(words, at)
    else
      at = at + (option == 'group' and 3 or 1)
    end
  end
  return redis.pcall(unpack(words))
end
local function execute(first, last)
  if string.lower(string.sub(ARGV[first], 1, 5)) == 'xread' then return read(first, last) end
  local name = #ARGV[first] < 9 and pops[string.lower(ARGV[first])]
  if name then return pop(name, first, last) end
  if ARGV[first] == 'SPLIT' then return split(ARGV[first + 1], first + 2, last) end
  if ARGV[first] == 'INSERT' then return insert(ARGV[first + 1], first + 2, last) end
  if ARGV[first] == 'REMOVED' then return dyno_removed(unpack(ARGV, first + 1, last)) end
  if ARGV[first] == 'RESULT' then return dyno_result(unpack(ARGV, first + 1, last)) end
  if ARGV[first] == 'DUMPS' then return dumps(unpack(ARGV, first + 1, last)) end
  if ARGV[first] == 'ENDED' then return ended(unpack(ARGV, first + 1, last)) end
  return redis.pcall(unpack(ARGV, first, last))
end
local plan = table.remove(ARGV)
local room, part, database, list = string.match(table.remove(ARGV), '(%d+) (%d+) (%d+) (.+)')
for place, parts in string.gmatch(plan, '(%d+):(%d+)') do
  ARGV[tonumber(place)] = table.concat(ARGV, '', #ARGV - parts + 1)
  for _ = 1, tonumber(parts) do table.remove(ARGV) end
end
local replies, at = {}, 1
while at <= #ARGV do
  local last = at + ARGV[at]
  replies[#replies + 1], at = attempt(execute, at + 1, last), last + 1
end
if room then spill(replies, tonumber(room), part, database, list) end
if string.find(plan, '^one') then return replies[1] end
return replies
