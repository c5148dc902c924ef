-- Finds the keys that a script has not declared, and that may belong to another shard. `owners.rs` writes the rule.
-- Returns a function that checks a command, and the list of such keys behind the first declared one.
local function dyno_owners(rule, declared)
  local own, kinds, suspects, groups, texts = {}, {}, {}, nil, nil
  for _, key in ipairs(declared) do own[key] = true end
  -- The same as `Partitioner::group_of`.
  local function group_of(key)
    for at = 2, #texts do
      if string.sub(key, 1, #texts[at]) == texts[at] then return texts[at] end
    end
    local open = #texts[1] == 2 and string.find(key, string.sub(texts[1], 1, 1), 1, true)
    local close = open and string.find(key, string.sub(texts[1], 2), open + 1, true)
    return close and close > open + 1 and string.sub(key, open + 1, close - 1) or key
  end
  local function is_in_shard(group)
    local kind, size, hash = string.sub(rule, 1, 1), 4294967296, 0
    local function xor(one, other) return bit.bxor(one, other) % size end
    -- A number of Lua has 53 bits.
    local function times(one, other) return (math.floor(one / 65536) * other % 65536 * 65536 + one % 65536 * other) % size end
    if kind == 'm' then
      hash = xor(times(0xdeadbeef, #group), #group)
      for at = 1, #group, 4 do
        local a, b, c, d = string.byte(group, at, at + 3)
        local word = a + (b or 0) * 256 + (c or 0) * 65536 + (d or 0) * 16777216
        if d then
          word = times(word, 0x5bd1e995)
          hash = xor(times(hash, 0x5bd1e995), times(xor(word, math.floor(word / 16777216)), 0x5bd1e995))
        else
          hash = times(xor(hash, word), 0x5bd1e995)
        end
      end
      hash = times(xor(hash, math.floor(hash / 8192)), 0x5bd1e995)
      hash = xor(hash, math.floor(hash / 32768))
    elseif kind == 's' then
      for at = 1, #group do
        hash = xor(hash, string.byte(group, at) * 256)
        for _ = 1, 8 do hash = hash < 32768 and hash * 2 or xor(hash * 2, 0x11021) end
      end
      hash = hash % 16384 * 262144
    else
      return false
    end
    for first, last in string.gmatch(string.match(rule, '^[^;]*'), '(%d+)-(%d+)') do
      if hash >= tonumber(first) and hash <= tonumber(last) then return true end
    end
    return false
  end
  local function read_rule()
    groups, texts = {}, {}
    local at = string.find(rule, ';', 1, true) + 1
    while at <= #rule do
      local length, start = string.match(rule, '^(%d+):()', at)
      texts[#texts + 1], at = string.sub(rule, start, start + length - 1), start + length
    end
    for known in pairs(own) do groups[group_of(known)] = true end
  end
  local function suspect(key)
    if #suspects > @SUSPECTS_MAX@ then return end
    local first = tostring(declared[1] or '')
    suspects[1] = #first .. ':' .. first
    suspects[#suspects + 1] = #key .. ':' .. key
  end
  local function is_allowed(key)
    if own[key] == nil then
      if not groups then read_rule() end
      local group = group_of(key)
      own[key] = groups[group] or is_in_shard(group)
      if not own[key] then suspect(key) end
    end
    return own[key] or string.sub(rule, 1, 1) == 'c'
  end
  -- A pattern is safe only if its start decides the owner of all keys that match.
  local function may_match(start, is_whole)
    if not groups then read_rule() end
    if is_whole or group_of(start .. '*') == group_of(start) then return is_allowed(start) end
    suspect('@LISTING@' .. start)
    return string.sub(rule, 1, 1) == 'c'
  end
  local function may_list(name, ...)
    local words, pattern = {...}, string.lower(name) == 'keys' and ... or '*'
    for at = 2, #words - 1, 2 do
      if string.lower(tostring(words[at])) == 'match' then pattern = words[at + 1] end
    end
    local start = string.match(tostring(pattern), '^[^*?[\\]*')
    return may_match(start, start == pattern)
  end
  -- SORT reads no key for a pattern without a star.
  local function may_sort(...)
    local words, at, may = {...}, 1, true
    while at < #words do
      local option = string.lower(tostring(words[at]))
      local has_pattern = option == 'by' or option == 'get'
      local start = has_pattern and string.match(tostring(words[at + 1]), '^(.-)%*')
      may = (not start or may_match(start)) and may
      at = at + ((has_pattern or option == 'store') and 2 or 1)
    end
    return may
  end
  local function check(name, key, ...)
    if type(name) ~= 'string' then return end
    if not kinds[name] then
      local word = ' ' .. string.lower(name) .. ' '
      kinds[name] = string.find(' keys scan dbsize flushdb ', word, 1, true) and 3 or string.find(' sort sort_ro ', word, 1, true) and 4
        or string.find('@KEYLESS@', word, 1, true) and 0 or string.find('@SEVERAL_KEYS@', word, 1, true) and 2 or 1
    end
    if kinds[name] == 3 then return not may_list(name, key, ...) and {err = 'ERR @NOT_LOCAL@ @ALL_KEYS@'} end
    if kinds[name] == 4 and not may_sort(...) then return {err = 'ERR @NOT_LOCAL@ @SOME_KEYS@'} end
    if key == nil or own[key] and select('#', ...) == 0 then return end
    if kinds[name] == 0 or kinds[name] == 1 and own[key] then return end
    -- An unknown command may begin with another word than a key.
    local is_refused = false
    for _, word in ipairs(kinds[name] == 1 and dyno_forms[name] and {tostring(key)} or redis.pcall('COMMAND', 'GETKEYS', name, key, ...)) do
      is_refused = not is_allowed(word) or is_refused
    end
    return is_refused and {err = 'ERR @NOT_LOCAL@ @SOME_KEYS@'}
  end
  return check, suspects
end
