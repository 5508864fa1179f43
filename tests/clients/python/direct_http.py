"""Opens URLs past any proxy of the environment. There is one opener, because each new one loads all the system's certificates."""

import urllib.request

direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
