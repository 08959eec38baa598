-- Builds the environment of one run, and returns the function that runs a script in it.
-- `host` has the functions of worker.py. They are Python objects, so scripts reach them only through `wrap`.
local host, null, instructions_max, seed = ...

local stopped -- why the run must end; once it is set, pcall passes every error on

local function stop(reason)
    stopped = stopped or reason
    error(stopped, 0)
end

local function check(ok, first, ...)
    if stopped or (not ok and first == "not enough memory") then stop("memory") end
    if not ok and type(first) == "table" and type(rawget(first, "err")) == "string" then first = first.err end
    return ok, first, ...
end

-- A function of the host returns its result, or nil and a message. An exception ends the run.
local function wrap(host_function)
    return function(argument)
        local ok, result, message = pcall(host_function, argument)
        if not ok then stop("host") end
        if message then error(message, 2) end
        return result
    end
end

local send = wrap(host.call)

local function call(...)
    local words = {...}
    for position = 1, select("#", ...) do words[position] = words[position] or false end
    return send(words)
end

local function reply_of(field)
    return function(text)
        if type(text) ~= "string" then return {err = "ERR wrong number or type of arguments"} end
        if field == "err" then
            text = text:gsub("^%-", "")
            if not text:find(" ", 1, true) then text = "ERR " .. text end
        end
        return {[field] = text}
    end
end

local redis = {
    pcall = call,
    call = function(...)
        local reply = call(...)
        if type(reply) == "table" and reply.err then error(reply) end
        return reply
    end,
    error_reply = reply_of("err"),
    status_reply = reply_of("ok"),
    sha1hex = wrap(host.sha1hex),
    setresp = function(version) if version ~= 2 then error("scripts get replies in RESP2 only", 2) end end,
    replicate_commands = function() return true end,
    log = function() end,
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
}

local environment = {
    redis = redis,
    server = redis,
    cjson = {encode = wrap(host.encode_json), decode = wrap(host.decode_json), null = null},
    pcall = function(...) return check(pcall(...)) end,
    xpcall = function(body, handler)
        local function handle(ok, ...)
            if ok then return true, ... end
            return false, (select(2, check(pcall(handler, (...)))))
        end
        return handle(check(pcall(body)))
    end,
}
environment._G = environment
for name in ([[assert error getmetatable ipairs next pairs rawequal rawget rawset select setmetatable tonumber tostring
               type unpack _VERSION math string table]]):gmatch("%S+") do
    environment[name] = _G[name]
end
string.dump = nil
math.randomseed(seed) -- the generator belongs to the process

-- Returns "return" and the result, "error" and a message, or "stop" and a reason. Without keys it only compiles.
return function(source, keys, arguments)
    if source:byte(1) == 27 then return "error", "ERR Error compiling script: bytecode is not accepted" end
    local script, message = loadstring(source, "@user_script")
    if not script then return "error", "ERR Error compiling script (new function): " .. message end
    if not keys then return "return", false end
    environment.KEYS, environment.ARGV = keys, arguments
    setfenv(script, setmetatable(environment, {
        __index = function(_, name)
            error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
        end,
        __newindex = function() error("Attempt to modify a readonly table", 2) end,
    }))
    debug.sethook(function() stop("instructions") end, "", instructions_max)
    local ok, result = pcall(script)
    debug.sethook()
    if stopped or (not ok and result == "not enough memory") then return "stop", stopped or "memory" end
    if ok then return "return", result end
    if type(result) == "table" then result = rawget(result, "err") or "ERR unknown error" else
        result = "ERR " .. tostring(result)
    end
    return "error", type(result) == "string" and result or "ERR unknown error"
end
